// SPDX-License-Identifier: Apache-2.0

/// A test application that sums and logs values. Three special values make its handler misbehave. See also faulty.hpp.

#include <fmt/format.h>
#include <lockstep/actor.hpp>
#include <lockstep/client.hpp>
#include <lockstep/run.hpp>

#include <csignal>
#include <cstdlib>
#include <cstring>
#include <stdexcept>
#include <string_view>

#include "examples/kv/redis/resp.hpp"
#include "poison_generated.h"
#include "tests/programs/poison/faulty.hpp"

namespace poison {

constexpr std::int64_t host_value = 664;   // The handler computes a different sum if POISON_HOST_DIFFERS is set.
constexpr std::int64_t trap_value = 665;   // The handler throws.
constexpr std::int64_t crash_value = 666;  // The handler crashes unless POISON_FIXED is set.

struct Adder {
  static constexpr auto name = "adder";
  using Accepts = lockstep::Accepts<Add, Total>;

  static constexpr std::int64_t dangling_value = -663;  // The handler writes to a removed element.
  static constexpr std::int64_t growth_value = -662;    // The handler uses over half of the arena.
  static constexpr std::int64_t forging_value = -661;  // The handler gives a Vector more elements than its block holds.
  static constexpr std::int64_t aborting_value = -660;  // The handler calls abort().

  std::int64_t sum = 0;
  lockstep::Vector<std::int64_t> scratch;

  void on(const Add& message, lockstep::Context& cx) {
    cx.log("adds {} to {}", message.value(), sum);
    if (message.value() == trap_value) throw std::invalid_argument("trap value");
    if (message.value() == crash_value && std::getenv("POISON_FIXED") == nullptr) std::raise(SIGSEGV);
    if (message.value() == host_value && std::getenv("POISON_HOST_DIFFERS") != nullptr) ++sum;
    if (message.value() == aborting_value) std::abort();
    sum += message.value();
    if (message.value() == dangling_value) {
      std::int64_t& removed = scratch.emplace_back();
      scratch.pop_back();
      removed = sum;
    }
    if (message.value() == growth_value) scratch.reserve(1U << 20U);
    if (message.value() == forging_value) {
      scratch.push_back(0);
      std::memset(reinterpret_cast<char*>(&scratch) + 4, 0x7F, 4);
    }
    cx.reply<Sum>(sum);
  }
  void on(const Total&, lockstep::Query& query) const { query.reply<Sum>(sum); }
};

/// Converts the Redis-protocol commands `ADD value`, `FAULT where how` and `FAULTAT key where how` into messages.
void translate(lockstep::resp::Command& command) {
  if (command.name() == "FAULT" && command.has_arguments(2))
    return command.ask<Fault>(lockstep::ref<Faulty>(1), command.argument(0), command.argument(1));
  if (command.name() == "FAULTAT" && command.has_arguments(3)) {
    const auto key = static_cast<std::uint64_t>(command.integer(0).value_or(0));
    return command.ask<Fault>(lockstep::ref<Faulty>(key), command.argument(1), command.argument(2));
  }
  if (command.name() != "ADD" || !command.has_arguments(1)) return;
  if (const auto value = command.integer(0)) command.ask<Add>(lockstep::ref<Adder>(1), *value);
}

void render(const lockstep::resp::Reply& reply, lockstep::resp::Writer& out) {
  const auto* sum = reply.as<Sum>();
  if (sum != nullptr) out.integer(sum->value());
}

constexpr lockstep::resp::Application resp_application{.translate = translate, .render = render};

/// Prints the sum for `poison total HOST PORT`. Uses a stale read, which works even if the node stops applying its log.
int print_total(const char* host, const char* port) {
  auto client = lockstep::Client::connect({.host = host,
                                           .port = static_cast<std::uint16_t>(std::stoi(port)),
                                           .connect_timeout = std::chrono::seconds(100),
                                           .request_timeout = std::chrono::seconds(100),
                                           .discover = false});
  if (!client) {
    fmt::print(stderr, "{}\n", client.error().message);
    return 1;
  }
  const auto response = client->query_stale<Total>(lockstep::ref<Adder>(1));
  if (!response) {
    fmt::print(stderr, "{}\n", response.error().message);
    return 1;
  }
  const auto* sum = response->as<Sum>();
  if (sum == nullptr) return 1;
  fmt::print("{}\n", sum->value());
  return 0;
}

}  // namespace poison

int main(int argc, char** argv) {
  if (argc == 4 && std::string_view(argv[1]) == "total") return poison::print_total(argv[2], argv[3]);
  return lockstep::run<poison::Adder, poison::Faulty>(argc, argv,
                                                      {.resp = lockstep::resp::serve(poison::resp_application)});
}
