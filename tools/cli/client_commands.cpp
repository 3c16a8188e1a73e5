// SPDX-License-Identifier: Apache-2.0
// The commands that connect to a client port: `send`, `query`, `subscribe` and `bench`.

#include <fmt/format.h>

#include <algorithm>
#include <cerrno>
#include <chrono>
#include <cstdio>
#include <cstdlib>
#include <memory>
#include <mutex>
#include <optional>
#include <string>
#include <system_error>
#include <vector>

#include "base/error.hpp"
#include "base/json_text.hpp"
#include "base/text.hpp"
#include "clients/cpp/subscriber.hpp"
#include "lockstep/application.hpp"
#include "lockstep/client_types.hpp"
#include "replay/core/actor_names.hpp"
#include "replay/core/message_decoder.hpp"
#include "runtime/core/genesis.hpp"
#include "server/admin/admin_client.hpp"
#include "tools/cli/command_client.hpp"
#include "tools/cli/commands.hpp"
#include "tools/cli/connection_flags.hpp"
#include "tools/cli/output.hpp"
#include "tools/cli/parser.hpp"
#include "tools/cli/progress.hpp"
#include "tools/load/load.hpp"

namespace lockstep {
namespace {

/// The options and helpers that the query, send, subscribe and bench commands share.
class ClientFlags {
 public:
  /// Adds the connection options to `command`. Their values are stored in this object, which must outlive the parser.
  void add_to(cli::Command command);
  [[nodiscard]] Result<ClientOptions> resolve(int timeout_ms) const;
  /// Converts a client library error into a command-line error. The message names `actor` and the `operation` that
  /// failed, such as "query".
  [[nodiscard]] Error error_of(const ClientError& error, const std::string& actor, const char* operation) const;

 private:
  std::string connect_;  ///< Comma-separated HOST:PORT list.
  ConnectionFlags connection_;
};

struct NamedActor {
  const ActorType* type = nullptr;
  Address address;
};

void ClientFlags::add_to(cli::Command command) {
  command.text("--connect", &connect_, "Client HOST:PORT or ipc:PATH of any member, or a comma-separated list")
      .required();
  connection_.add_to(command);
}

Result<ClientOptions> ClientFlags::resolve(int timeout_ms) const {
  if (connect_.empty()) return fail(ErrorCode::usage, "--connect requires HOST:PORT[,HOST:PORT...]");
  ClientOptions made = LOCKSTEP_TRY(connection_.resolve(connect_));
  made.request_timeout = std::chrono::milliseconds(timeout_ms);
  // A member that hangs must leave time for the others.
  const auto connect_share = std::max(made.connect_timeout, made.request_timeout / 5);
  made.connect_timeout = std::min(connect_share, made.request_timeout);
  return made;
}

Error ClientFlags::error_of(const ClientError& error, const std::string& actor, const char* operation) const {
  using Kind = ClientError::Kind;
  using wire::WireError;
  if (error.kind == Kind::incomplete || error.kind == Kind::reply_lost || error.code == WireError::pending ||
      error.code == WireError::quarantined || error.code == WireError::rate_limited)
    return {ErrorCode::incomplete, fmt::format("{}: {}", actor, error.message)};
  if (error.trap == TrapKind::no_actor)
    return {ErrorCode::incomplete,
            fmt::format("{} does not exist: no message has created it, or it has stopped; if the cause is an actor "
                        "that its transaction invoked, the node's log names that actor",
                        actor)};
  if (error.trap != TrapKind::none)
    return {ErrorCode::incomplete, fmt::format("{}: the {} failed (trap {}: {}); see the node's log", actor, operation,
                                               trap_name(error.trap), trap_text(error.trap))};
  if (error.kind == Kind::rejected && error.code == WireError::unauthenticated)
    return {ErrorCode::usage,
            fmt::format("{}: {}; pass a token with --token-file or LOCKSTEP_TOKEN", actor, error.message)};
  const bool is_denied = error.code == WireError::forbidden || error.code == WireError::token_expired;
  if (error.kind == Kind::misuse ||
      (error.kind == Kind::rejected && (is_denied || error.code == WireError::invalid_key)))
    return {ErrorCode::usage, fmt::format("{}: {}", actor, error.message)};
  if (error.message.contains(connect_)) return {ErrorCode::io, error.message};
  return {ErrorCode::io, fmt::format("{}: {}", connect_, error.message)};
}

/// Resolves an argument such as bank.Branch/3. The error lists the valid names.
Result<NamedActor> find_named_actor(const Application& application, const std::string& text) {
  const std::string with_slash = text.contains('/') ? text : text + '/';
  std::string_view key = with_slash;
  const std::optional<std::uint32_t> id = take_actor_type(application.manifest(), key);
  if (!id) {
    const std::string name = text.substr(0, text.find('/'));
    return fail(ErrorCode::usage,
                fmt::format("{} actor type '{}'; available types: {}",
                            application.manifest().match_actor_types(name).empty() ? "unknown" : "ambiguous", name,
                            join(application.actors(), ", ", [](const ActorType& each) { return each.name; })));
  }

  const ActorType* const type = application.actor(*id);
  std::string_view rest = key;
  const std::optional<std::string> unquoted = detail::take_quoted_key(rest);
  if (const auto address = type->keys.parse(type->id, unquoted && rest.empty() ? *unquoted : key))
    return NamedActor{type, *address};
  return fail(ErrorCode::usage,
              fmt::format("invalid actor '{0}'; use {1}/KEY, such as {1}/{2}, where KEY is {3}", text, type->name,
                          type->keys.is_integer() ? std::to_string(type->keys.first) : type->keys.example(),
                          type->keys.describe()));
}

/// Formats the valid choices for an error message.
std::string choices_text(const std::vector<std::string>& names) {
  return names.empty() ? "none" : join(names, ", ", [](const std::string& name) { return name; });
}

using JsonMembers = std::vector<std::pair<std::string_view, nlohmann::json>>;

/// Formats `message`, which must not be empty, as `bank.Balance {...}`. Also appends its type and body to `members`.
Result<std::string> received_text(const MessageDecoder& decoder, const Reply& message, JsonMembers& members) {
  const std::string name = decoder.name(message.message_type());
  if (name.empty()) {
    // A later release has added this type, and a subscription must outlive an upgrade.
    const std::string id = fmt::format("{:08x}", message.message_type());
    const nlohmann::json body{{"hex", hex_bytes(message.payload())}};
    members.emplace_back("type", id);
    members.emplace_back("body", body);
    return fmt::format("{} {} (this executable does not know that type; use one of the current release)", id,
                       json_text(body));
  }

  const std::string fields = LOCKSTEP_TRY(decoder.json(message.message_type(), message.payload()));
  members.emplace_back("type", name);
  members.emplace_back("body", verbatim_json(fields));
  return fmt::format("{} {}", name, fields);
}

struct MessageOptions {
  bool is_query = false;
  ClientFlags client;
  std::string actor;          ///< Actor type and key, such as bank.Branch/3.
  std::string message;        ///< Message type, such as bank.GetBalance.
  std::string fields = "{}";  ///< The message's fields, as a JSON object.
  int timeout_ms = default_timeout_ms(10'000);
  bool stale = false;  ///< Allow a stale read from any member.
  bool watch = false;
  bool json = false;

  [[nodiscard]] const char* command() const { return is_query ? "query" : "send"; }
  [[nodiscard]] const char* noun() const { return is_query ? "query" : "request"; }
};

/// Returns the full name of the one accepted message that has this name without its namespace, or else `name`.
std::string_view full_message_name(const ActorType& actor, std::string_view name) {
  std::vector<std::string_view> matches;
  for (const Handler& handler : actor.handlers)
    if (handler.is_accepted() && without_namespace(handler.message_name) == name)
      matches.emplace_back(handler.message_name);
  return matches.size() == 1 ? matches[0] : name;
}

/// Resolves the message name. The error lists the valid names.
Result<std::uint32_t> find_message_type(const ActorType& actor, const MessageOptions& options) {
  const std::string_view name = full_message_name(actor, options.message);
  std::vector<std::string> available;
  const char* hint = "";
  for (const Handler& handler : actor.handlers) {
    if (!handler.is_accepted()) continue;
    const bool is_named = handler.message_name == name;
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
  CommandClient client = LOCKSTEP_TRY(CommandClient::create(nodes));
  const wire::FrameKind kind = options.is_query ? wire::FrameKind::query : wire::FrameKind::request;
  const std::uint8_t flags = options.stale ? wire::flag_stale : std::uint8_t{0};
  return client.ask({.kind = kind, .flags = flags, .message_type = message_type}, to, payload);
}

/// Fails if the reply is a refusal.
Result<void> print_reply(const MessageDecoder& decoder, const MessageOptions& options, const Reply& reply) {
  JsonMembers members{{"schema", fmt::format("lockstep.{}/1", options.command())}};
  Result<std::string> text = "no reply";
  if (reply.is_empty()) {
    members.emplace_back("type", "");
    members.emplace_back("body", nullptr);
  } else {
    text = received_text(decoder, reply, members);
  }
  if (!text)
    return fail(text.error().code, fmt::format("the {} {}, but its reply cannot be printed: {}", options.noun(),
                                               reply.is_refusal() ? "was refused" : "succeeded", text.error().message));
  fmt::print("{}\n", options.json ? json_object_text(members) : *text);
  if (!reply.is_refusal()) return {};
  std::fflush(stdout);
  return fail(ErrorCode::incomplete, fmt::format("{} refused the {}", options.actor, options.noun()));
}

/// Prints each result of a query, until the query fails.
Result<void> watch_query(const ClientOptions& nodes, const MessageDecoder& decoder, const MessageOptions& options,
                         const Address& actor, std::uint32_t message_type, std::span<const std::byte> payload) {
  const auto failure = [&](const ClientError& error) {
    return std::unexpected(options.client.error_of(error, options.actor, options.noun()));
  };
  auto client = CommandClient::create(nodes);
  if (!client) return failure(client.error());
  const wire::FrameHeader header{.kind = wire::FrameKind::watch, .message_type = message_type};
  if (const auto added = client->subscribe(header, actor, payload, StreamPosition{}); !added)
    return failure(added.error());

  for (;;) {
    const SubscriptionItem item = client->next_item();
    if (item.kind == SubscriptionItem::Kind::failed && !item.message.is_refusal()) return failure(item.error);
    LOCKSTEP_TRY(print_reply(decoder, options, item.message));
    LOCKSTEP_TRY(flush_stdout());
  }
}

Result<void> send_and_print(const Application& application, const MessageOptions& options) {
  const auto nodes = LOCKSTEP_TRY(options.client.resolve(options.timeout_ms));
  const auto actor = LOCKSTEP_TRY(find_named_actor(application, options.actor));
  const auto type = LOCKSTEP_TRY(find_message_type(*actor.type, options));
  const auto decoder = LOCKSTEP_TRY(MessageDecoder::from_schema(application.schema()));
  if (decoder.name(type).empty())
    return fail(
        ErrorCode::usage,
        fmt::format("cannot encode {} from JSON without its schema; compile it with lockstep-flatc", options.message));
  const auto payload =
      LOCKSTEP_TRY(decoder.encode(type, options.fields == "-" ? read_standard_input() : options.fields));

  if (options.watch) return watch_query(nodes, decoder, options, actor.address, type, payload);
  const auto reply = exchange_message(nodes, options, actor.address, type, payload);
  if (!reply) return std::unexpected(options.client.error_of(reply.error(), options.actor, options.noun()));
  return print_reply(decoder, options, *reply);
}

void add_message_command(cli::Command parent, const Application& application, bool is_query, const char* help) {
  auto options = std::make_shared<MessageOptions>();
  options->is_query = is_query;
  cli::Command command = parent.add(
      options->command(), help, [options, &application] { return conclude(send_and_print(application, *options)); });
  command.text("ACTOR", &options->actor, "Actor type and key, such as bank.Branch/3").required();
  const char* example = is_query ? "Query type, such as bank.GetBalance" : "Request type, such as bank.Deposit";
  command.text("MESSAGE", &options->message, example).required();
  command.text("FIELDS", &options->fields,
               "Message fields as a JSON object, or - to read standard input (default: empty)");
  options->client.add_to(command);
  if (is_query) command.flag("--stale", &options->stale, "Allow a stale read from the first reachable member");
  if (is_query)
    command.flag("--watch", &options->watch, "Print the reply again whenever it changes, until interrupted");
  command.integer("--timeout-ms", &options->timeout_ms, "Time to keep trying for a reply", 1, 600'000);
  command.json_flag(&options->json);
}

struct SubscribeOptions {
  ClientFlags client;
  std::string actor;
  std::string stream;
  std::string from = "end";
  std::optional<std::uint64_t> count;
  int timeout_ms = default_timeout_ms(10'000);
  bool json = false;
};

Result<void> check_stream_name(const ActorType& actor, const std::string& name) {
  std::vector<std::string> available;
  for (const auto& stream : actor.streams)
    if (stream.is_public()) available.emplace_back(stream.name);
  if (std::ranges::count(available, name) != 0) return {};
  return fail(ErrorCode::usage, fmt::format("{} has no public stream '{}'; available streams: {}", actor.name, name,
                                            choices_text(available)));
}

Result<void> print_stream_item(const MessageDecoder& decoder, const SubscriptionItem& item, bool as_json) {
  JsonMembers members{{"schema", "lockstep.subscribe/1"}, {"position", item.position.text()}};
  std::string text;
  if (item.kind == SubscriptionItem::Kind::gap) {
    members.emplace_back("kind", "gap");
    text = "gap: the stream dropped unread events";
  } else if (item.kind == SubscriptionItem::Kind::reset) {
    members.emplace_back("kind", "reset");
    text = "reset: the actor stopped, or the position is from another history";
  } else {
    members.emplace_back("kind", "event");
    text = LOCKSTEP_TRY(received_text(decoder, item.message, members));
  }
  fmt::print("{}\n", as_json ? json_object_text(members) : item.position.text() + " " + text);
  return flush_stdout();
}

Result<void> follow_stream(const Application& application, const SubscribeOptions& options) {
  const auto nodes = LOCKSTEP_TRY(options.client.resolve(options.timeout_ms));
  const auto actor = LOCKSTEP_TRY(find_named_actor(application, options.actor));
  LOCKSTEP_TRY(check_stream_name(*actor.type, options.stream));
  const auto start = client::parse_subscription_start(options.from);
  if (!start)
    return fail(ErrorCode::usage,
                fmt::format("invalid --from '{}'; use end, oldest or the position of an event", options.from));
  const auto decoder = LOCKSTEP_TRY(MessageDecoder::from_schema(application.schema()));
  const auto failure = [&](const ClientError& error) {
    return std::unexpected(options.client.error_of(error, options.actor, "subscription"));
  };

  auto client = CommandClient::create(nodes);
  if (!client) return failure(client.error());
  const wire::FrameHeader header{.kind = wire::FrameKind::subscribe, .message_type = name_id(options.stream)};
  if (const auto added = client->subscribe(header, actor.address, {}, *start); !added) return failure(added.error());

  for (std::uint64_t events = 0; events != options.count;) {
    const SubscriptionItem item = client->next_item();
    if (item.kind == SubscriptionItem::Kind::failed) return failure(item.error);
    LOCKSTEP_TRY(print_stream_item(decoder, item, options.json));
    if (item.kind == SubscriptionItem::Kind::event) ++events;
  }
  return {};
}

struct BenchOptions {
  Program program;
  ClientFlags client;
  LoadOptions load;       ///< The addresses and credentials are taken from `client`.
  std::string hgrm_file;  ///< Optional HdrHistogram output file.
  std::string timeline_file;
  std::optional<std::uint64_t> count;
  std::optional<std::uint64_t> seconds;
  std::string workload;
  bool json = false;
};

/// Adapts Program::load to the load generator.
class ProgramWorkload final : public Workload {
 public:
  explicit ProgramWorkload(const BenchOptions& options)
      : load_(options.program.load), name_(options.workload), builder_(message_bytes_limit) {}

  Result<void> check_name() {
    std::vector<std::string> offered;
    LoadCommand command(builder_, name_, &offered);
    load_(0, command);
    if (name_.empty() || std::ranges::count(offered, name_) != 0) return {};
    return fail(ErrorCode::usage,
                fmt::format("unknown workload '{}'; available workloads: {}", name_, choices_text(offered)));
  }

  [[nodiscard]] std::string_view first_actor_name() {
    LoadCommand command(builder_, name_);
    load_(0, command);
    return command.actor_name();
  }

  LoadRequest make(std::uint64_t index) override {
    LoadCommand command(builder_, name_);
    load_(index, command);
    return {command.is_query() ? wire::FrameKind::query : wire::FrameKind::request, command.to(),
            command.message_type(), command.payload()};
  }

 private:
  void (*load_)(std::uint64_t, LoadCommand&);
  std::string name_;
  MessageBuilder builder_;
};

Result<void> write_if_requested(const std::string& path, const std::string& text) {
  if (path.empty()) return {};

  const auto failure = [&] {
    const std::string reason = std::generic_category().message(errno);
    return fail(ErrorCode::io, fmt::format("cannot write {}: {}", path, reason));
  };
  std::FILE* file = std::fopen(path.c_str(), "we");
  if (file == nullptr) return failure();
  const bool written = std::fwrite(text.data(), 1, text.size(), file) == text.size();
  if (std::fclose(file) != 0 || !written) return failure();
  return {};
}

ExitCode bench_command(const BenchOptions& options) {
  const auto at = options.client.resolve(default_timeout_ms(20'000));
  if (!at) return report(at.error());
  if (const auto named = ProgramWorkload(options).check_name(); !named) return report(named.error());

  // A wrong path must not cost the results of a long run.
  for (const std::string& path : {options.hgrm_file, options.timeline_file})
    if (const auto created = write_if_requested(path, ""); !created) return report(created.error());

  LoadOptions load = options.load;
  load.security = at->security;
  load.others = at->others;
  load.discover = at->discover;
  load.host = at->host;
  load.port = at->port;
  load.connect_timeout = at->request_timeout;
  load.reply_timeout_ns = std::int64_t{default_timeout_ms(30'000)} * 1'000'000;
  load.requests = options.count.value_or(options.seconds ? LoadOptions::unlimited : 1'000'000);
  if (options.seconds) load.duration_ns = static_cast<std::int64_t>(*options.seconds) * 1'000'000'000;

  WaitNotice notice;
  std::mutex notice_mutex;
  load.on_wait = [&](std::string_view problem) {
    const std::lock_guard lock(notice_mutex);
    notice.update(problem);
  };

  const auto factory = [&](std::uint32_t) { return std::make_unique<ProgramWorkload>(options); };
  Progress progress("loading", "requests", options.seconds ? 0 : load.requests);
  const auto result = run_load(load, factory, [&](std::uint64_t replied) { progress.update(replied); });
  progress.finish();
  if (!result) return report(result.error());
  fmt::print("{}", options.json ? load_json(load, *result) + "\n" : load_text(load, *result));
  if (result->replied == 0 && result->rejected != 0)
    fmt::print(stderr, "note: this workload needs a node whose program has the actor type {}\n",
               ProgramWorkload(options).first_actor_name());

  if (const auto written = write_if_requested(options.hgrm_file, result->latency_ns.hgrm()); !written)
    return report(written.error());
  if (const auto written = write_if_requested(options.timeline_file, load_timeline_csv(*result)); !written)
    return report(written.error());

  if (result->disconnected) return ExitCode::system_error;
  return result->complete() && result->rejected == 0 ? ExitCode::success : ExitCode::incomplete;
}

}  // namespace

void add_message_commands(cli::Command parent, const Application& application) {
  add_message_command(parent, application, false, "Send a request to an actor and print the reply");
  add_message_command(parent, application, true, "Send a read-only query to an actor and print the reply");
}

void add_subscribe(cli::Command parent, const Application& application) {
  auto options = std::make_shared<SubscribeOptions>();
  cli::Command command = parent.add("subscribe", "Print the events of an actor's stream, one per line",
                                    [options, &application] { return conclude(follow_stream(application, *options)); });
  command.text("ACTOR", &options->actor, "Actor type and key, such as bank.Branch/3").required();
  command.text("STREAM", &options->stream, "Stream name, such as postings").required();
  options->client.add_to(command);
  command.text("--from", &options->from, "Where to start: end, oldest, or after a printed position").show_default();
  command.integer("--count", &options->count, "Exit after this many events", 1);
  command.integer("--timeout-ms", &options->timeout_ms, "Time to wait for the subscription to start", 1, 600'000);
  command.json_flag(&options->json);
}

void add_bench(cli::Command parent, const Program& program) {
  auto options = std::make_shared<BenchOptions>();
  cli::Command command = parent.add("bench", "Send this program's workload to a node and print latency percentiles",
                                    [options] { return bench_command(*options); });
  options->program = program;
  options->client.add_to(command);
  command.integer("--count", &options->count, "Number of requests (default: 1000000, or no limit with --seconds)", 1);
  command.integer("--seconds", &options->seconds, "Time limit for scheduling requests", 1, 86'400);
  command.rate("--rate", &options->load.rate, "Requests per second (open loop); 0 sends as fast as replies arrive");
  command.integer("--connections", &options->load.connections, "Number of connections", 1, 10'000);
  command.integer("--depth", &options->load.depth, "Requests in flight per connection", 1, 4096);
  command.integer("--senders", &options->load.threads, "Number of sending threads", 1, 64);
  command.integer("--warmup", &options->load.warmup, "Number of initial requests to exclude from the results");
  command.text("--workload", &options->workload, "Send this named workload instead of the program's default one");
  command.flag("--spin", &options->load.spin, "Poll for replies instead of sleeping");
  command.text("--hgrm", &options->hgrm_file, "Write the latency distribution to this file");
  command.text("--timeline", &options->timeline_file,
               "Write the replies and latencies of each 100 ms to this CSV file");
  command.json_flag(&options->json);
}

}  // namespace lockstep
