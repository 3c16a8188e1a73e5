// SPDX-License-Identifier: Apache-2.0
#include "tools/cli/query_command.hpp"

#include <fmt/format.h>

#include <algorithm>
#include <chrono>
#include <cstdio>
#include <memory>
#include <nlohmann/json.hpp>
#include <sstream>

#include "base/decimal.hpp"
#include "base/join.hpp"
#include "base/json_text.hpp"
#include "lockstep/client.hpp"
#include "replay/message_decoder.hpp"
#include "runtime/io/endpoint.hpp"
#include "tools/cli/output.hpp"
#include "tools/cli/security_flags.hpp"

namespace lockstep {
namespace {

struct QueryOptions {
  std::string connect;        ///< Comma-separated HOST:PORT list.
  std::string actor;          ///< Actor type and key, such as bank.Branch/3.
  std::string message;        ///< Query type, such as bank.GetBalance.
  std::string fields = "{}";  ///< The query's fields, as a JSON object.
  int timeout_ms = 10'000;
  bool stale = false;  ///< Allow a stale read from any member.
  bool json = false;
  SecurityFlags security;
};

Result<ClientOptions> client_options(const QueryOptions& options) {
  ClientOptions made;
  made.security = LOCKSTEP_TRY(options.security.resolve());
  made.request_timeout = std::chrono::milliseconds(options.timeout_ms);
  made.connect_timeout = std::min(made.connect_timeout, made.request_timeout);
  std::stringstream list(options.connect);
  for (std::string address; std::getline(list, address, ',');) {
    const auto at = LOCKSTEP_TRY(parse_endpoint(address));
    made.others.push_back({at.host, at.port});
  }
  if (made.others.empty()) return fail(ErrorCode::usage, "--connect requires HOST:PORT[,HOST:PORT...]");
  made.host = made.others.front().host;
  made.port = made.others.front().port;
  made.others.erase(made.others.begin());
  return made;
}

template <class Range, class Name>
std::string names_of(const Range& range, Name name) {
  return std::empty(range) ? "none" : join(range, ", ", name);
}

struct Target {
  Address actor;
  std::uint32_t message_type = 0;
};

/// Resolves the actor and query names. Errors list the valid names.
Result<Target> target_of(const Application& application, const QueryOptions& options) {
  const std::size_t slash = options.actor.rfind('/');
  const std::string name = options.actor.substr(0, slash);
  const auto key = slash == std::string::npos
                       ? std::nullopt
                       : parse_decimal<std::uint64_t>(std::string_view(options.actor).substr(slash + 1));
  const auto actor = std::ranges::find(application.actors(), name, &ActorType::name);
  if (actor == application.actors().end())
    return fail(ErrorCode::usage,
                fmt::format("unknown actor type '{}'; available types: {}", name,
                            names_of(application.actors(), [](const ActorType& each) { return each.name; })));
  if (!key)
    return fail(ErrorCode::usage,
                fmt::format("invalid actor '{}'; use {}/KEY, such as {}/0", options.actor, name, name));
  const auto handler = std::ranges::find(actor->handlers, options.message, &Handler::message_name);
  if (handler != actor->handlers.end() && handler->is_query())
    return Target{{actor->id, 0, *key}, handler->message_type};
  std::vector<Handler> queries;
  std::ranges::copy_if(actor->handlers, std::back_inserter(queries), &Handler::is_query);
  return fail(ErrorCode::usage,
              fmt::format("{} is not a query of {}{}; available queries: {}", options.message, name,
                          handler != actor->handlers.end() ? " (it is a request that can modify state)" : "",
                          names_of(queries, [](const Handler& each) { return each.message_name; })));
}

Error error_of(const ClientError& error, const QueryOptions& options) {
  if (error.trap == TrapKind::no_actor)
    return {ErrorCode::incomplete,
            fmt::format("{} does not exist: no message has created it, or it has stopped", options.actor)};
  if (error.code == wire::WireError::invalid_key || error.code == wire::WireError::unauthenticated)
    return {ErrorCode::usage, fmt::format("{}: {}", options.actor, error.message)};
  if (error.trap != TrapKind::none)
    return {ErrorCode::incomplete, fmt::format("{}: the query failed (trap {}: {}); see the node's log", options.actor,
                                               trap_name(error.trap), trap_text(error.trap))};
  return {ErrorCode::io, fmt::format("{}: {}", options.connect, error.message)};
}

std::string read_standard_input() {
  std::string text;
  for (char part[4096]; const std::size_t bytes = std::fread(part, 1, sizeof part, stdin);) text.append(part, bytes);
  return text;
}

Result<void> ask(const Application& application, const QueryOptions& options) {
  const auto at = LOCKSTEP_TRY(client_options(options));
  const auto target = LOCKSTEP_TRY(target_of(application, options));
  const auto schema = LOCKSTEP_TRY(MessageDecoder::from_schema(application.schema()));
  if (schema.name(target.message_type).empty())
    return fail(ErrorCode::usage, fmt::format("cannot encode {} from JSON without its schema; add `using Schema` to "
                                              "the actor (see docs/guides/first-application.md)",
                                              options.message));
  const auto payload =
      LOCKSTEP_TRY(schema.encode(target.message_type, options.fields == "-" ? read_standard_input() : options.fields));

  auto client = Client::connect(at);
  if (!client) return std::unexpected(error_of(client.error(), options));
  const auto number = client->send_encoded(wire::FrameKind::query, target.actor, target.message_type, payload,
                                           options.stale ? wire::flag_stale : std::uint8_t{0});
  if (!number) return std::unexpected(error_of(number.error(), options));
  const auto reply = client->collect(*number);
  if (!reply) return std::unexpected(error_of(reply.error(), options));

  const std::string name = reply->is_empty() ? "" : schema.name(reply->message_type());
  const auto fields =
      LOCKSTEP_TRY(reply->is_empty() ? std::string("null") : schema.json(reply->message_type(), reply->payload()));
  if (!options.json) {
    fmt::print("{}\n", reply->is_empty() ? "no reply" : fmt::format("{} {}", name, fields));
    return {};
  }
  const nlohmann::json body = parse_json(fields);
  if (body.is_discarded()) return fail(ErrorCode::io, fmt::format("cannot print the reply as JSON: {}", fields));
  print_json_line({{"schema", "lockstep.query/1"}, {"type", name}, {"body", body}});
  return {};
}

ExitCode query_command(const Application& application, const QueryOptions& options) {
  const auto done = ask(application, options);
  return done ? ExitCode::equal : report(done.error());
}

}  // namespace

void add_query(cli::Command parent, const Application& application) {
  auto options = std::make_shared<QueryOptions>();
  cli::Command command = parent.add("query", "Send a read-only query to an actor and print the reply",
                                    [options, &application] { return query_command(application, *options); });
  command.text("ACTOR", &options->actor, "Actor type and key, such as bank.Branch/3").required();
  command.text("MESSAGE", &options->message, "Query type, such as bank.GetBalance").required();
  command.text("FIELDS", &options->fields,
               "Message fields as a JSON object, or - to read standard input (default: empty)");
  command.text("--connect", &options->connect, "Client HOST:PORT of the node, or a comma-separated list of members")
      .required();
  command.flag("--stale", &options->stale, "Allow a stale read from the first reachable member");
  command.integer("--timeout-ms", &options->timeout_ms, "Time to wait for the reply", 1, 600'000);
  options->security.add_to(command);
  command.json_flag(&options->json);
}

}  // namespace lockstep
