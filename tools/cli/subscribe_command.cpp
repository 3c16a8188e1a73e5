// SPDX-License-Identifier: Apache-2.0
#include "tools/cli/subscribe_command.hpp"

#include <fmt/format.h>

#include <algorithm>
#include <memory>
#include <optional>

#include "lockstep/client.hpp"
#include "tools/cli/client_flags.hpp"
#include "tools/cli/output.hpp"

namespace lockstep {
namespace {

struct SubscribeOptions {
  ClientFlags client;
  std::string actor;
  std::string stream;
  std::string from = "end";
  std::optional<std::uint64_t> count;
  int timeout_ms = 10'000;
  bool json = false;
};

Result<SubscriptionStart> parse_subscription_start(const std::string& text) {
  if (text == "end") return StreamStart::end;
  if (text == "oldest") return StreamStart::oldest;
  if (const auto position = StreamPosition::parse(text)) return *position;
  return fail(ErrorCode::usage, fmt::format("invalid --from '{}'; use end, oldest or the position of an event", text));
}

Result<void> check_stream_name(const ActorType& actor, const std::string& name) {
  std::vector<std::string> available;
  for (const auto& stream : actor.streams)
    if (stream.is_public) available.emplace_back(stream.name);
  if (std::ranges::count(available, name) != 0) return {};
  return fail(ErrorCode::usage, fmt::format("{} has no public stream '{}'; available streams: {}", actor.name, name,
                                            choices_text(available)));
}

Result<void> print_stream_item(const MessageDecoder& decoder, const SubscriptionItem& item, bool as_json) {
  std::string text;
  if (item.kind == SubscriptionItem::Kind::gap) {
    text = as_json ? R"("kind":"gap")" : "gap: the stream dropped unread events";
  } else if (item.kind == SubscriptionItem::Kind::reset) {
    text = as_json ? R"("kind":"reset")" : "reset: the actor stopped, or the position is from another history";
  } else {
    text = as_json ? R"("kind":"event",)" : "";
    text += LOCKSTEP_TRY(received_text(decoder, item.message, as_json));
  }
  if (as_json)
    fmt::print("{{\"schema\":\"lockstep.subscribe/1\",\"position\":\"{}\",{}}}\n", item.position.text(), text);
  else
    fmt::print("{} {}\n", item.position.text(), text);
  return flush_stdout();
}

Result<void> follow_stream(const Application& application, const SubscribeOptions& options) {
  const auto nodes = LOCKSTEP_TRY(options.client.resolve(options.timeout_ms));
  const auto actor = LOCKSTEP_TRY(find_named_actor(application, options.actor));
  LOCKSTEP_TRY(check_stream_name(*actor.type, options.stream));
  const auto start = LOCKSTEP_TRY(parse_subscription_start(options.from));
  const auto decoder = LOCKSTEP_TRY(MessageDecoder::from_schema(application.schema()));
  const auto failure = [&](const ClientError& error) {
    return std::unexpected(options.client.error_of(error, options.actor, "subscription"));
  };

  auto connected = Client::connect(nodes);
  if (!connected) return failure(connected.error());
  if (const auto id = connected->subscribe(actor.address, options.stream, start); !id) return failure(id.error());
  for (std::uint64_t events = 0; events != options.count;) {
    const auto item = connected->next_item();
    if (!item) return failure(item.error());
    if (item->kind == SubscriptionItem::Kind::failed) return failure(item->error);
    LOCKSTEP_TRY(print_stream_item(decoder, *item, options.json));
    if (item->kind == SubscriptionItem::Kind::event) ++events;
  }
  return {};
}

}  // namespace

void add_subscribe(cli::Command parent, const Application& application) {
  auto options = std::make_shared<SubscribeOptions>();
  cli::Command command =
      parent.add("subscribe", "Print the events of an actor's stream, one per line", [options, &application] {
        const auto done = follow_stream(application, *options);
        return done ? ExitCode::success : report(done.error());
      });
  command.text("ACTOR", &options->actor, "Actor type and key, such as bank.Branch/3").required();
  command.text("STREAM", &options->stream, "Stream name, such as postings").required();
  options->client.add_to(command);
  command.text("--from", &options->from, "Where to start: end, oldest, or after a printed position").show_default();
  command.integer("--count", &options->count, "Exit after this many events", 1);
  command.integer("--timeout-ms", &options->timeout_ms, "Time to wait for the subscription to start", 1, 600'000);
  command.json_flag(&options->json);
}

}  // namespace lockstep
