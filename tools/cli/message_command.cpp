// SPDX-License-Identifier: Apache-2.0
#include "tools/cli/message_command.hpp"

#include <fmt/format.h>

#include <cstdio>
#include <memory>

#include "lockstep/client.hpp"
#include "tools/cli/client_flags.hpp"
#include "tools/cli/output.hpp"

namespace lockstep {
namespace {

struct MessageOptions {
  bool is_query = false;
  ClientFlags client;
  std::string actor;          ///< Actor type and key, such as bank.Branch/3.
  std::string message;        ///< Message type, such as bank.GetBalance.
  std::string fields = "{}";  ///< The message's fields, as a JSON object.
  int timeout_ms = 10'000;
  bool stale = false;  ///< Allow a stale read from any member.
  bool json = false;

  [[nodiscard]] const char* command() const { return is_query ? "query" : "send"; }
  [[nodiscard]] const char* noun() const { return is_query ? "query" : "request"; }
};

/// Resolves the message name. The error lists the valid names.
Result<std::uint32_t> find_message_type(const ActorType& actor, const MessageOptions& options) {
  std::vector<std::string> available;
  const char* hint = "";
  for (const Handler& handler : actor.handlers) {
    if (!handler.from_clients) continue;
    const bool is_named = handler.message_name == options.message;
    if (handler.is_query() == options.is_query) {
      if (is_named) return handler.message_type;
      available.emplace_back(handler.message_name);
    } else if (is_named) {
      hint =
          options.is_query ? " (it is a request that can modify state; use `send`)" : " (it is a query; use `query`)";
    }
  }
  return fail(ErrorCode::usage,
              fmt::format("{} is not a {} of {}{}; available {}: {}", options.message, options.noun(), actor.name, hint,
                          options.is_query ? "queries" : "requests", choices_text(available)));
}

std::string read_standard_input() {
  std::string text;
  for (char part[4096]; const std::size_t bytes = std::fread(part, 1, sizeof part, stdin);) text.append(part, bytes);
  return text;
}

ClientResult<Reply> exchange_message(ClientOptions nodes, const MessageOptions& options, const Address& to,
                                     std::uint32_t message_type, std::span<const std::byte> payload) {
  nodes.discover &= !options.stale;
  Client connected = LOCKSTEP_TRY(Client::connect(nodes));
  const wire::FrameKind kind = options.is_query ? wire::FrameKind::query : wire::FrameKind::request;
  const std::uint8_t flags = options.stale ? wire::flag_stale : std::uint8_t{0};
  const std::uint64_t number = LOCKSTEP_TRY(connected.send_encoded(kind, to, message_type, payload, flags));
  return connected.collect(number);
}

Result<void> send_and_print(const Application& application, const MessageOptions& options) {
  const auto nodes = LOCKSTEP_TRY(options.client.resolve(options.timeout_ms));
  const auto actor = LOCKSTEP_TRY(find_named_actor(application, options.actor));
  const auto type = LOCKSTEP_TRY(find_message_type(*actor.type, options));
  const auto decoder = LOCKSTEP_TRY(MessageDecoder::from_schema(application.schema()));
  if (decoder.name(type).empty())
    return fail(ErrorCode::usage, fmt::format("cannot encode {} from JSON without its schema; add `using Schema` to "
                                              "the actor (see docs/guides/actors.md)",
                                              options.message));
  const auto payload =
      LOCKSTEP_TRY(decoder.encode(type, options.fields == "-" ? read_standard_input() : options.fields));

  const auto reply = exchange_message(nodes, options, actor.address, type, payload);
  if (!reply) return std::unexpected(options.client.error_of(reply.error(), options.actor, options.noun()));
  Result<std::string> text = options.json ? R"("type":"","body":null)" : "no reply";
  if (!reply->is_empty()) text = received_text(decoder, *reply, options.json);
  if (!text)
    return fail(text.error().code, fmt::format("the {} succeeded, but its reply cannot be printed: {}", options.noun(),
                                               text.error().message));
  fmt::print("{}\n",
             options.json ? fmt::format(R"({{"schema":"lockstep.{}/1",{}}})", options.command(), *text) : *text);
  return {};
}

void add_message_command(cli::Command parent, const Application& application, bool is_query, const char* help) {
  auto options = std::make_shared<MessageOptions>();
  options->is_query = is_query;
  cli::Command command = parent.add(options->command(), help, [options, &application] {
    const auto done = send_and_print(application, *options);
    return done ? ExitCode::success : report(done.error());
  });
  command.text("ACTOR", &options->actor, "Actor type and key, such as bank.Branch/3").required();
  const char* example = is_query ? "Query type, such as bank.GetBalance" : "Request type, such as bank.Deposit";
  command.text("MESSAGE", &options->message, example).required();
  command.text("FIELDS", &options->fields,
               "Message fields as a JSON object, or - to read standard input (default: empty)");
  options->client.add_to(command);
  if (is_query) command.flag("--stale", &options->stale, "Allow a stale read from the first reachable member");
  command.integer("--timeout-ms", &options->timeout_ms, "Time to wait for the reply", 1, 600'000);
  command.json_flag(&options->json);
}

}  // namespace

void add_message_commands(cli::Command parent, const Application& application) {
  add_message_command(parent, application, false, "Send a request to an actor and print the reply");
  add_message_command(parent, application, true, "Send a read-only query to an actor and print the reply");
}

}  // namespace lockstep
