// SPDX-License-Identifier: Apache-2.0
// Loads the subscribers of TATP, and sends its mix. It compares every reply with that of model.hpp.
#include <fmt/format.h>
#include <fmt/ranges.h>
#include <poll.h>
#include <unistd.h>

#include <lockstep/client.hpp>

#include <algorithm>
#include <chrono>
#include <cstdio>
#include <deque>
#include <ranges>
#include <span>
#include <string>
#include <thread>
#include <utility>
#include <vector>

#include "model.hpp"
#include "subscriber.hpp"
#include "tools/cli/output.hpp"
#include "tools/cli/parser.hpp"
#include "tools/cli/progress.hpp"

namespace tatp {
namespace {

using namespace std::chrono_literals;
using lockstep::Client;
using lockstep::ClientResult;
using lockstep::ErrorCode;
using lockstep::Result;

struct Options {
  std::uint32_t port = 0;
  std::uint64_t subscribers = 0;
  std::uint64_t first = 0;
  std::uint64_t count = 0;
  std::uint32_t rate = 0;
};

/// Formats a reply as model::Database does.
std::string reply_text(const lockstep::Reply& reply) {
  if (reply.is_refusal())
    return reply.as<Refused>() ? EnumNameReason(reply.as<Refused>()->reason()) : "another refusal";
  if (const auto* const row = reply.as<Profile>()) {
    const std::span attributes(row->attributes()->data(), row->attributes()->size());
    return fmt::format("{} {} {} {}", row->number()->string_view(), fmt::join(attributes, ","), row->msc_location(),
                       row->vlr_location());
  }
  if (const auto* const row = reply.as<AccessInfo>())
    return fmt::format("{} {} {} {} {}", row->type(), row->data1(), row->data2(), row->data3()->string_view(),
                       row->data4()->string_view());
  if (const auto* const found = reply.as<NewDestinations>()) {
    std::string text = "destinations";
    for (const flatbuffers::String* const each : *found->destinations()) text += " " + each->str();
    return text;
  }
  return reply.is_empty() ? "done" : "another message";
}

/// The requests in flight, each with the reply that it must get.
class ExpectedReplies {
 public:
  explicit ExpectedReplies(Client& client) : client_(client) {}

  Result<void> add(const ClientResult<std::uint64_t>& request, std::uint64_t subscriber, std::string text) {
    if (!request) return lockstep::fail(ErrorCode::io, request.error().message);
    entries_.push_back({*request, subscriber, std::move(text)});
    return {};
  }

  /// Checks the oldest replies, until at most `left` requests are in flight.
  Result<void> check(std::size_t left = 0) {
    for (; entries_.size() > left; entries_.pop_front()) {
      const Entry& expected = entries_.front();
      const auto reply = client_.collect(expected.request);
      if (!reply) return lockstep::fail(ErrorCode::io, reply.error().message);
      if (const std::string text = reply_text(*reply); text != expected.text)
        return lockstep::fail(ErrorCode::diverged,
                              fmt::format("the reply for subscriber {} is '{}', but the model expects '{}'",
                                          expected.subscriber, text, expected.text));
    }
    return {};
  }

  /// Checks replies until no request for `subscriber` is in flight.
  Result<void> wait_for(std::uint64_t subscriber) {
    const auto last = std::ranges::find(entries_.rbegin(), entries_.rend(), subscriber, &Entry::subscriber);
    return check(static_cast<std::size_t>(last - entries_.rbegin()));
  }

 private:
  struct Entry {
    std::uint64_t request;
    std::uint64_t subscriber;
    std::string text;
  };

  Client& client_;
  std::deque<Entry> entries_;
};

auto access_table(const model::Access& row) {
  return lockstep::table<AccessInfo>(row.type, row.data1, row.data2, row.data3, row.data4);
}
auto facility_table(const model::Facility& row) {
  return lockstep::table<SpecialFacility>(row.type, row.is_active, row.error_control, row.data_a, row.data_b);
}
auto forwarding_table(const model::Forwarding& row) {
  return lockstep::table<CallForwarding>(row.type, row.start_hour, row.end_hour, row.destination);
}
auto subscriber_table(const model::Subscriber& rows) {
  return lockstep::table<NewSubscriber>(
      rows.id, lockstep::table<Profile>(rows.number, rows.attributes, rows.msc_location, rows.vlr_location),
      std::views::transform(rows.accesses, access_table), std::views::transform(rows.facilities, facility_table),
      std::views::transform(rows.forwardings, forwarding_table));
}

Result<void> populate(Client& client, const Options& options) {
  constexpr std::size_t subscribers_per_message = 250;
  constexpr std::size_t max_in_flight = 8;
  lockstep::Progress progress("loading", "subscribers", options.subscribers);
  ExpectedReplies expected(client);
  std::vector<model::Subscriber> unsent;
  for (std::uint64_t id = 1; id <= options.subscribers; ++id) {
    unsent.push_back(model::Generator::subscriber(id));
    if (unsent.size() != subscribers_per_message && id != options.subscribers) continue;
    LOCKSTEP_TRY(expected.check(max_in_flight - 1));
    const auto request =
        client.send<AddSubscribers>(lockstep::ref<Directory>(0), std::views::transform(unsent, subscriber_table));
    LOCKSTEP_TRY(expected.add(request, unsent.front().id, "done"));
    unsent.clear();
    progress.update(id);
  }
  return expected.check();
}

ClientResult<std::uint64_t> send_input(Client& client, const model::Input& in) {
  const auto subscriber = lockstep::ref<Subscriber>(in.id);
  const auto directory = lockstep::ref<Directory>(0);
  const std::string number = model::phone_number(in.id);
  switch (in.kind) {
    case model::Kind::get_subscriber_data:
      return client.send<GetSubscriberData>(subscriber);
    case model::Kind::get_new_destination:
      return client.send<GetNewDestination>(subscriber, in.type, in.start_hour, in.end_hour);
    case model::Kind::get_access_data:
      return client.send<GetAccessData>(subscriber, in.type);
    case model::Kind::update_subscriber_data:
      return client.send<UpdateSubscriberData>(subscriber, in.bit, in.type, in.data_a);
    case model::Kind::update_location:
      return client.send<UpdateLocation>(directory, number, in.vlr_location);
    case model::Kind::insert_call_forwarding:
      return client.send<InsertCallForwarding>(directory, number,
                                               forwarding_table({in.type, in.start_hour, in.end_hour, in.destination}));
    case model::Kind::delete_call_forwarding:
      return client.send<DeleteCallForwarding>(directory, number, in.type, in.start_hour);
  }
  std::unreachable();
}

bool is_stdin_closed() {
  pollfd input{.fd = STDIN_FILENO, .events = POLLIN, .revents = 0};
  return ::poll(&input, 1, 0) > 0;
}

/// Prints the index of the next transaction when it starts to send, and again at its end.
Result<void> mix(Client& client, const Options& options) {
  constexpr std::size_t max_in_flight = 1024;
  model::Database database;
  std::uint64_t index = 0;
  for (; index != options.first; ++index) database.execute(model::Generator::input(index, options.subscribers));
  fmt::print("{}\n", index);
  std::fflush(stdout);

  ExpectedReplies expected(client);
  auto due = std::chrono::steady_clock::now();
  for (; options.count == 0 ? !is_stdin_closed() : index != options.first + options.count; ++index) {
    if (options.rate != 0) due += std::chrono::nanoseconds(1s) / options.rate;
    if (due > std::chrono::steady_clock::now()) {
      LOCKSTEP_TRY(expected.check());
      std::this_thread::sleep_until(due);
    }
    const model::Input in = model::Generator::input(index, options.subscribers);
    // A query and a request that are in flight together may run in either order.
    LOCKSTEP_TRY(expected.wait_for(in.id));
    LOCKSTEP_TRY(expected.check(max_in_flight - 1));
    LOCKSTEP_TRY(expected.add(send_input(client, in), in.id, database.execute(in)));
  }
  LOCKSTEP_TRY(expected.check());
  fmt::print("{}\n", index);
  return {};
}

Result<void> connect_and_run(decltype(mix)* action, const Options& options) {
  auto client = Client::connect({.port = static_cast<std::uint16_t>(options.port), .request_timeout = 10min});
  if (!client) return lockstep::fail(ErrorCode::io, client.error().message);
  return action(*client, options);
}

}  // namespace
}  // namespace tatp

int main(int argc, char** argv) {
  tatp::Options options;
  lockstep::cli::Parser parser("Send the requests of TATP, and compare each reply with a model");
  const auto add_command = [&](const char* name, const char* help, auto action) {
    auto command = parser.root().add(
        name, help, [&options, action] { return lockstep::conclude(tatp::connect_and_run(action, options)); });
    command.integer("--port", &options.port, "Client port of the node on 127.0.0.1", 1, UINT16_MAX).required();
    command.integer("--subscribers", &options.subscribers, "Number of subscribers", 1).required();
    return command;
  };
  add_command("populate", "Load the subscribers into an empty node", tatp::populate);
  auto mix = add_command("mix", "Send transactions of the standard mix, which is a fixed sequence", tatp::mix);
  mix.integer("--first", &options.first, "Number of transactions that the node has already run");
  mix.integer("--count", &options.count, "Number of transactions to send (default: until stdin is closed)", 1);
  mix.integer("--rate", &options.rate, "Transactions per second (default: no limit)", 1, 1'000'000);
  return static_cast<int>(lockstep::conclude(parser.run(argc, argv)));
}
