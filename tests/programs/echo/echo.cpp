// SPDX-License-Identifier: Apache-2.0

/// A test application that exercises the runtime with large messages and with large numbers of messages.

#include <fmt/format.h>
#include <lockstep/actor.hpp>
#include <lockstep/client.hpp>
#include <lockstep/run.hpp>

#include <array>
#include <stdexcept>
#include <string>
#include <string_view>

#include "drawing_generated.h"
#include "echo_generated.h"
#include "examples/kv/redis/resp.hpp"

namespace echo {

using lockstep::ref;

struct Echo {
  static constexpr auto name = "echo";
  static constexpr std::uint64_t arena_bytes = 256U << 20U;
  using Accepts = lockstep::Accepts<lockstep::ForUsers<Relay, Peek, FanOut, Fill>>;
  using Receives = lockstep::Receives<Store, Ping, Pong>;
  using Sends = lockstep::Sends<Relay, Ping, Pong>;

  lockstep::String stored;
  std::int32_t handled = 0;
  std::int32_t awaited = 0;

  void on(const Relay& m, lockstep::Context& cx) {
    ++handled;
    if (m.hops() < 0) cx.after<Store>(std::chrono::nanoseconds(1), m.data());
    if (m.hops() == 0) cx.reply<Echoed>(handled, m.data());
    if (m.hops() > 0) cx.send<Relay>(ref<Echo>(static_cast<std::uint64_t>(m.hops())), m.hops() - 1, m.data());
  }
  void on(const Fill& m, lockstep::Context& cx) { cx.reply<Echoed>(handled, std::string(m.bytes(), 'x')); }
  void on(const Store& m, lockstep::Context&) { stored = m.data()->string_view(); }
  void on(const Peek& m, lockstep::Query& query) const {
    query.reply<Echoed>(handled, m.data()->size() == 0 ? std::string_view(stored) : m.data()->string_view());
  }
  void on(const FanOut& m, lockstep::Context& cx) {
    for (; awaited < m.count(); ++awaited) cx.send<Ping>(ref<Echo>(static_cast<std::uint64_t>(awaited % 100)));
  }
  void on(const Ping&, lockstep::Context& cx) { cx.send<Pong>(ref<Echo>(cx.sender().key)); }
  void on(const Pong&, lockstep::Context& cx) {
    if (--awaited == 0) cx.reply<Echoed>(handled, "done");
  }
};

/// Produces replies and events that a node cannot convert to JSON.
struct Unprintable {
  static constexpr auto name = "echo.Unprintable";
  using Accepts = lockstep::Accepts<lockstep::ForUsers<Make, Show>>;
  using PublicStreams = lockstep::PublicStreams<lockstep::for_users("events")>;
  using Unlisted = lockstep::drawing::Index;  // No actor of this program lists a message of its schema.
  static constexpr std::array<Word, 2000> words = {};

  lockstep::Stream<16 << 10, Verbose, Ping> events;

  void on(const Make& m, lockstep::Context& cx) {
    cx.publish<Verbose>(events, words);
    cx.publish<Ping>(events);
    if (m.is_large()) return cx.reply<Verbose>(words);
    cx.reply<Unlisted>(lockstep::Fields<Unlisted>{});
  }
  void on(const Show& m, lockstep::Query& query) const {
    if (m.is_large()) return query.reply<Verbose>(words);
    query.reply<Unlisted>(lockstep::Fields<Unlisted>{});
  }
};

/// Converts the commands `RELAY hops data` and `FANOUT count`.
void translate(lockstep::resp::Command& command) {
  const auto number = [&] { return static_cast<std::int32_t>(command.integer(0).value()); };
  if (command.name() == "RELAY") command.ask<Relay>(ref<Echo>(0), number(), command.argument(1));
  if (command.name() == "FANOUT") command.ask<FanOut>(ref<Echo>(0), number());
}

void render(const lockstep::resp::Reply& reply, lockstep::resp::Writer& out) {
  out.bulk(reply.as<Echoed>()->data()->string_view());
}

constexpr lockstep::resp::Application resp_application{.translate = translate, .render = render};

template <class T>
T must(lockstep::ClientResult<T> result) {
  if (!result) throw std::runtime_error(result.error().message);
  return std::move(*result);
}

/// Runs `echo send PORT BYTES`: sends a request and a query whose replies must have an encoded size of exactly BYTES.
/// Prints the number of Relay messages that the first actor has handled.
int send_largest(std::uint16_t port, std::size_t bytes) {
  constexpr std::chrono::seconds timeout(100);
  auto client = must(lockstep::Client::connect({.port = port, .connect_timeout = timeout, .request_timeout = timeout}));
  constexpr std::size_t encoding_bytes = 29;
  std::string data(bytes - encoding_bytes, 'x');
  for (std::size_t at = 0; at < data.size(); at += 1000) data[at] = static_cast<char>(at % 127);
  const auto check = [&](const lockstep::Reply& reply) {
    if (reply.payload().size() != bytes || reply.as<Echoed>()->data()->string_view() != data)
      throw std::runtime_error(fmt::format("wrong reply of {} bytes", reply.payload().size()));
    return reply.as<Echoed>()->handled();
  };
  check(must(client.request<Relay>(ref<Echo>(0), 3, data)));
  fmt::print("{}\n", check(must(client.request<Peek>(ref<Echo>(0), data))));
  return 0;
}

}  // namespace echo

int main(int argc, char** argv) {
  if (argc == 4 && std::string_view(argv[1]) == "send")
    return echo::send_largest(static_cast<std::uint16_t>(std::stoi(argv[2])), std::stoul(argv[3]));
  return lockstep::run<echo::Echo, echo::Unprintable>(argc, argv,
                                                      {.resp = lockstep::resp::serve(echo::resp_application)});
}
