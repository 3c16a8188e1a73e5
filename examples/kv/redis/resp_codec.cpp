// SPDX-License-Identifier: Apache-2.0
#include <fmt/format.h>

#include <algorithm>
#include <cstddef>
#include <cstdint>
#include <memory>
#include <span>
#include <sstream>
#include <string>
#include <string_view>
#include <utility>

#include "examples/kv/redis/resp.hpp"
#include "examples/kv/redis/resp_commands.hpp"
#include "examples/kv/redis/resp_parser.hpp"
#include "examples/kv/redis/resp_session.hpp"
#include "lockstep/detail/assert.hpp"
#include "lockstep/trap.hpp"
#include "runtime/authentication/authenticator.hpp"
#include "runtime/core/frames.hpp"
#include "runtime/crash/crash_handler.hpp"
#include "runtime/perimeter/codec.hpp"
#include "runtime/perimeter/connection.hpp"
#include "runtime/perimeter/intake.hpp"
#include "runtime/perimeter/outbox.hpp"
#include "runtime/perimeter/rate_limiter.hpp"

namespace lockstep {

/// Translates Redis commands into actor messages using the application's mapping (resp.hpp) and
/// replies in command order. Commands such as PING are answered directly. Rejections and handler failures become error
/// replies. A protocol error also closes the connection once earlier commands have completed.
///
/// Client I/O thread only.
class RespCodec final : public Codec {
 public:
  RespCodec(const resp::Application& application, const CodecContext& context, const io::Endpoint* advertised);

  Consumed consume(Connection& connection, std::span<const std::byte> bytes, const Now& now) override;
  /// Writes a reply, or buffers it until earlier commands complete.
  Answered send_reply(Connection& connection, const ReplyFrame& reply, std::span<const std::byte> payload) override;
  Answered interrupt(Connection& connection, Interruption why) override;
  /// Returns a line with the protocol version, database and name, followed by the commands of an open transaction.
  std::optional<std::string> save(const Connection& connection) const override;
  bool restore(Connection& connection, std::string_view saved, const Now& now) override;

 private:
  using Then = Consumed::Then;

  [[nodiscard]] Then run(Connection& connection, const Now& now);
  template <class Call>
  [[nodiscard]] bool call_application(const Call& call);
  [[nodiscard]] bool run_built_in(Connection& connection, resp::Command& command, const Now& now);
  [[nodiscard]] Authentication authenticate(Connection& connection, std::string_view token);
  [[nodiscard]] Then run_in_transaction(Connection& connection, resp::Command& command, const Now& now);
  [[nodiscard]] bool enqueue(Connection& connection, resp::Command& command, const Now& now);
  [[nodiscard]] Then exec(Connection& connection, resp::Command& command, const Now& now);
  [[nodiscard]] Then ask(Connection& connection, const resp::Command& command, const Now& now);
  void reply_now(Connection& connection, std::string_view text);
  void render(const RespSession::Pending& slot, const ReplyFrame& reply, const std::byte* payload,
              std::string& output) const;
  [[nodiscard]] std::string_view uppercase_name(std::string_view name);
  [[nodiscard]] std::string rejection_reply(wire::WireError error);
  [[nodiscard]] std::string shortage_reply(std::string_view cause, std::string_view outcome);

  io::Network& network_;
  std::optional<io::Endpoint> advertised_;  ///< Overrides the address that SENTINEL reports.
  Authenticator& authenticator_;
  Intake& intake_;
  Outbox& outbox_;
  RateLimiter& rates_;
  PerimeterMetrics& metrics_;
  CodecLimits limits_;
  resp::Application application_;
  RespParser parser_;
  MessageBuilder builder_;
  std::string name_;           ///< Upper-case name of the current command.
  std::string reply_;          ///< Reply to the current command, if it is answered without an actor.
  bool awaits_token_ = false;  ///< The current command must run again once its token has been verified.
  std::int64_t started_ns_ = -1;
};

namespace {

constexpr std::string_view oversized_transaction =
    "-ERR the transaction is larger than [genesis] message_bytes; split it, or pipeline without MULTI\r\n";

/// Returns the parser's size limits. A command may be larger than the largest message, because RESP adds framing to
/// each argument.
RespLimits limits_for(std::size_t max_payload_bytes) {
  RespLimits limits;
  limits.max_command_bytes = 2 * max_payload_bytes + limits.max_inline_bytes;
  limits.max_arguments = std::max(limits.max_arguments, max_payload_bytes / 8);
  return limits;
}

/// Returns a suffix for a trap's error message that says what to do, or "".
std::string_view advice_for(TrapKind kind) {
  switch (kind) {
    case TrapKind::effect_bytes:
      return ": the output exceeds [genesis] message_bytes or handler_effect_bytes; request less data at a time";
    case TrapKind::too_many_effects:
      return ": the command exceeds [genesis] handler_effects; split it";
    case TrapKind::write_budget:
      return ": the command exceeds [genesis] handler_write_bytes; split it";
    case TrapKind::message_flood:
      return ": the command exceeds [genesis] cascade_bytes; split it";
    case TrapKind::arena_exhausted:
      return ": the actor has reached its arena_bytes; delete data";
    case TrapKind::shard_full:
      return ": the shard has reached [genesis] shard_memory_bytes; delete data";
    case TrapKind::no_actor:
      return ": to read an actor before it exists, declare queries_initial_state in its type";
    default:
      return "";
  }
}

RespSession& session_of(const Connection& connection) {
  return static_cast<RespSession&>(*connection.state());
}

}  // namespace

RespCodec::RespCodec(const resp::Application& application, const CodecContext& context, const io::Endpoint* advertised)
    : Codec({.name = "resp", .max_in_flight = context.limits.max_in_flight}),
      network_(context.network),
      advertised_(advertised != nullptr ? std::optional(*advertised) : std::nullopt),
      authenticator_(context.authenticator),
      intake_(context.intake),
      outbox_(context.outbox),
      rates_(context.rates),
      metrics_(context.metrics),
      limits_(context.limits),
      application_(application),
      parser_(limits_for(intake_.max_payload_bytes())),
      builder_(intake_.max_payload_bytes()) {
  LOCKSTEP_ASSERT(application.translate != nullptr && application.render != nullptr,
                  "a RESP application must set the `translate` and `render` callbacks");
}

Consumed RespCodec::consume(Connection& connection, std::span<const std::byte> bytes, const Now& now) {
  if (connection.state() == nullptr) connection.set_state(std::make_unique<RespSession>());
  if (started_ns_ < 0) started_ns_ = now.steady_ns;
  RespSession& session = session_of(connection);
  const std::string_view text(reinterpret_cast<const char*>(bytes.data()), bytes.size());
  if (session.awaits_replies && !connection.requests.empty()) return {0, Then::wait_replies};
  session.awaits_replies = false;
  Consumed consumed;
  while (consumed.bytes != text.size()) {
    if (connection.should_await_output(text.size() - consumed.bytes)) return {consumed.bytes, Then::wait_output};
    // Stop reading at the in-flight limits. Also stop once buffered out-of-order replies fill half the output limit,
    // because a client that exceeds the output limit is disconnected.
    if (connection.requests.is_at_limit() || session.count >= limits_.max_in_flight ||
        session.early_bytes >= outbox_.max_output_bytes() / 2) {
      consumed.then = Then::wait_replies;
      return consumed;
    }
    const RespParsed parsed = parser_.parse(text.substr(consumed.bytes), session.scan);
    if (parsed.status == RespParsed::Status::incomplete) return consumed;
    if (parsed.status == RespParsed::Status::broken) {
      metrics_.errors_total[static_cast<std::size_t>(wire::WireError::malformed)].add();
      reply_now(connection, fmt::format("-ERR {}\r\n", parsed.error_text));
      consumed.then = Then::close_after_replies;
      return consumed;
    }
    if (!parser_.arguments().empty()) consumed.then = run(connection, now);
    if (consumed.must_retry()) return consumed;
    if (session.transaction != nullptr && !session.transaction->is_aborted())
      session.transcript.append(text.substr(consumed.bytes, parsed.bytes));
    else if (!session.transcript.empty())
      std::string().swap(session.transcript);
    consumed.bytes += parsed.bytes;
    if (consumed.then != Then::more) return consumed;
  }
  return consumed;
}

std::optional<std::string> RespCodec::save(const Connection& connection) const {
  if (connection.state() == nullptr) return "";
  const RespSession& session = session_of(connection);
  if (session.transaction != nullptr && session.transaction->is_aborted()) return std::nullopt;
  return fmt::format("{} {} {}\n{}", std::to_underlying(session.protocol), session.database, session.name,
                     session.transcript);
}

bool RespCodec::restore(Connection& connection, std::string_view saved, const Now& now) {
  if (saved.empty()) return true;
  const std::size_t line_bytes = saved.find('\n');
  std::istringstream line{std::string(saved.substr(0, line_bytes))};
  auto session = std::make_unique<RespSession>();
  int version = 0;
  if (line_bytes == std::string_view::npos || !(line >> version >> session->database)) return false;
  line >> session->name;  // A name has no spaces, and may be empty.
  session->protocol = version == 3 ? resp::Protocol::resp3 : resp::Protocol::resp2;
  connection.set_state(std::move(session));
  connection.requests.set_allowance(1);
  // Parsing the commands again rebuilds the open MULTI transaction. The client already has their replies.
  static_cast<void>(consume(connection, std::as_bytes(std::span(saved).subspan(line_bytes + 1)), now));
  outbox_.open(connection).clear();
  return true;
}

/// Runs application code. If that code throws or traps, puts an error for the client in reply_ and returns false.
template <class Call>
bool RespCodec::call_application(const Call& call) {
  try {
    if (run_with_landing(call)) return true;
    reply_ = fmt::format("-ERR the command was not executed, because translate() failed (trap {})\r\n",
                         trap_name(detail::pending_trap()));
    detail::clear_trap();
  } catch (const TrapError& trap) {  // The application tried to build an invalid or oversized actor message.
    detail::clear_trap();
    reply_ = rejection_reply(trap.kind == TrapKind::misuse ? wire::WireError::verification_failed
                                                           : wire::WireError::too_large);
  } catch (...) {
    reply_ = "-ERR the command was not executed, because translate() threw an exception\r\n";
  }
  return false;
}

Consumed::Then RespCodec::run(Connection& connection, const Now& now) {
  const RespSession& session = session_of(connection);
  const std::span<const std::string_view> arguments = parser_.arguments();
  reply_.clear();
  resp::Command command(uppercase_name(arguments[0]), arguments, session.database, builder_, reply_, session.protocol);
  if (session.transaction != nullptr && name_ != "QUIT") return run_in_transaction(connection, command, now);
  if (!connection.identity.is_authenticated() ||
      (authenticator_.has_credentials() && (name_ == "AUTH" || name_ == "HELLO"))) {
    // Bypass translate(), so that the application never sees a token or an unauthenticated command.
    (void)run_built_in(connection, command, now);
    if (std::exchange(awaits_token_, false)) return Then::wait_token;
  } else if (call_application([&] { application_.translate(command); })) {
    if (command.is_forwarded()) return ask(connection, command, now);
    if (!command.has_reply()) (void)run_built_in(connection, command, now);
  }
  if (reply_.starts_with('-')) connection.useless.note_fault();
  reply_now(connection, reply_);
  return name_ == "QUIT" ? Then::close_after_replies : Then::more;
}

/// Writes the command's reply to reply_. Returns false if the command is unknown.
bool RespCodec::run_built_in(Connection& connection, resp::Command& command, const Now& now) {
  constexpr std::uint64_t max_id = (1ULL << 53U) - 1;  // JavaScript clients would round a larger number.
  const RespServerInfo info{.connections = metrics_.connections.value(),
                            .commands = metrics_.requests_total.value() + metrics_.queries_total.value(),
                            .uptime_seconds = static_cast<std::uint64_t>(now.steady_ns - started_ns_) / 1'000'000'000,
                            .databases = application_.databases,
                            .client_id = static_cast<std::int64_t>(std::to_underlying(connection.route()) & max_id),
                            .is_leader = intake_.may_sequence() && !intake_.is_halted(),
                            .has_transactions = application_.combine != nullptr,
                            .address = [&] { return advertised_.value_or(network_.endpoints(connection.id()).local); },
                            .has_credentials = authenticator_.has_credentials(),
                            .is_authenticated = connection.identity.is_authenticated(),
                            .authenticate = [&](std::string_view token) { return authenticate(connection, token); }};
  reply_to_server_command(command, session_of(connection), info, reply_);
  if (!reply_.empty()) return true;
  constexpr std::size_t longest_echo = 128;
  std::string name(parser_.arguments()[0].substr(0, longest_echo));
  std::ranges::replace_if(name, [](char c) { return c < ' ' || c > '~'; }, '?');
  command.reply().error(fmt::format("ERR unknown command '{}'", name));
  return false;
}

Authentication RespCodec::authenticate(Connection& connection, std::string_view token) {
  const Authentication outcome =
      token.empty() ? Authentication::unknown_credential : authenticator_.authenticate(connection.identity, token);
  awaits_token_ = outcome == Authentication::pending;
  if (!awaits_token_ && outcome != Authentication::accepted)
    metrics_.errors_total[static_cast<std::size_t>(report_of(outcome).error)].add();
  return outcome;
}

Consumed::Then RespCodec::run_in_transaction(Connection& connection, resp::Command& command, const Now& now) {
  std::unique_ptr<RespTransaction>& transaction = session_of(connection).transaction;
  if (name_ == "EXEC") return exec(connection, command, now);
  if (name_ == "DISCARD" && command.arguments().empty()) {
    transaction.reset();
    command.reply().simple("OK");
  } else if (name_ == "MULTI" && command.arguments().empty()) {
    command.reply().error("ERR MULTI calls can not be nested");
  } else if (enqueue(connection, command, now)) {
    reply_ = "+QUEUED\r\n";
  } else {
    transaction->abort();
  }
  reply_now(connection, reply_);
  return Then::more;
}

/// Adds a command to the open transaction. Returns false, with an error in reply_, if the transaction must abort.
bool RespCodec::enqueue(Connection& connection, resp::Command& command, const Now& now) {
  RespTransaction& transaction = *session_of(connection).transaction;
  const auto reject = [&](std::string_view error) {
    reply_ = error;
    return false;
  };
  // These commands would change the connection's state before EXEC, and DISCARD could not undo that.
  if (name_ == "SELECT" || name_ == "HELLO" || name_ == "CLIENT" || name_ == "AUTH")
    return reject("-ERR Command not allowed inside a transaction\r\n");
  if (!call_application([&] { application_.translate(command); })) return false;
  if (command.is_forwarded()) {
    if (intake_.is_forbidden(command.to(), command.message_type(), connection.identity.principal()))
      return reject(rejection_reply(wire::WireError::forbidden));
    if (!transaction.add_message(command)) return reject("-ERR all commands of a transaction must use one actor\r\n");
  } else {
    if ((!command.has_reply() && !run_built_in(connection, command, now)) || command.is_malformed()) return false;
    transaction.add_reply(reply_);
  }
  // Limit the memory that an open transaction can hold. The factor 4 allows for padding and unused vector capacity.
  // exec() later checks the exact message size.
  return transaction.memory_bytes() <= 4 * intake_.max_payload_bytes() || reject(oversized_transaction);
}

Consumed::Then RespCodec::exec(Connection& connection, resp::Command& command, const Now& now) {
  RespSession& session = session_of(connection);
  const RespTransaction& transaction = *session.transaction;
  const std::vector<resp::Queued> messages = transaction.messages();
  if (!command.arguments().empty()) {
    (void)run_built_in(connection, command, now);
  } else if (transaction.is_aborted()) {
    command.reply().error("EXECABORT Transaction discarded because of previous errors.");
  } else if (messages.empty()) {
    transaction.render(application_, {}, session.protocol, reply_);
  } else if (call_application([&] { application_.combine(command, transaction.actor(), messages); })) {
    if (!command.has_reply()) return ask(connection, command, now);
  } else if (reply_.contains(rejection_text(wire::WireError::too_large))) {
    reply_ = oversized_transaction;
  }
  session.transaction.reset();
  reply_now(connection, reply_);
  return Then::more;
}

Consumed::Then RespCodec::ask(Connection& connection, const resp::Command& command, const Now& now) {
  RespSession& session = session_of(connection);
  InboundMessage message{.message_type = command.message_type(),
                         .route = connection.route(),
                         .request = session.first + session.count,
                         .ack_distance = static_cast<std::uint32_t>(session.count),
                         .payload = command.payload(),
                         .principal = connection.identity.principal()};
  message.address_to(command.to());
  // Queries bypass the journal. To keep a connection's commands in order, a query waits for the replies to earlier
  // writes, and a write for the replies to earlier queries.
  session.awaits_replies = !connection.requests.empty() && session.runs_queries != command.is_query();
  if (session.awaits_replies) return Then::wait_replies;
  if (const std::uint32_t wait_ms = rates_.count_message(connection); wait_ms != 0) [[unlikely]] {
    metrics_.count_error(connection, wire::WireError::rate_limited);
    session.transaction.reset();
    reply_now(connection, "-RATELIMITED " + rate_limit_text(wait_ms) + "\r\n");
    return Then::more;
  }
  const Admission admission =
      command.is_query() ? intake_.query(message, now.real_ns) : intake_.submit(message, now.real_ns);
  if (admission == Admission::no_capacity) {
    rates_.refund_message(connection);
    return Then::wait_capacity;
  }
  if (admission == Admission::accepted) {
    RespSession::Pending& slot = session.push(command.shape());
    if (session.transaction != nullptr) session.submit_transaction(slot);
    connection.requests.add();
    session.runs_queries = command.is_query();
    (command.is_query() ? metrics_.queries_total : metrics_.requests_total).add();
  } else {
    session.transaction.reset();
    reply_now(connection, admission == Admission::disk_full     ? shortage_reply(disk_full_text(), "was not executed")
                          : admission == Admission::memory_full ? shortage_reply(memory_full_text(), "was not executed")
                                                                : rejection_reply(rejection(admission)));
  }
  return Then::more;
}

/// Queues a reply that needs no actor, such as PONG or an error, after the replies to all earlier commands.
void RespCodec::reply_now(Connection& connection, std::string_view text) {
  RespSession& session = session_of(connection);
  if (session.count == 0) {
    outbox_.open(connection).append(text);
    return;
  }
  session.keep(session.push(0), text);
}

Codec::Answered RespCodec::send_reply(Connection& connection, const ReplyFrame& reply,
                                      std::span<const std::byte> payload) {
  if (connection.state() == nullptr) return {};  // The connection has sent no commands.
  RespSession& session = session_of(connection);
  RespSession::Pending* const slot = session.find(reply.request);
  if (slot == nullptr || slot->replied) return {};
  if (slot != &session.front()) {
    reply_.clear();
    render(*slot, reply, payload.data(), reply_);
    session.keep(*slot, reply_);
    return {1};
  }
  std::string& output = outbox_.open(connection);
  render(*slot, reply, payload.data(), output);
  session.pop();
  for (; session.count != 0 && session.front().replied; session.pop()) output.append(session.front().early);
  return {1};
}

/// A full disk fails every pending command and keeps the connection open. Later replies to those commands are ignored.
Codec::Answered RespCodec::interrupt(Connection& connection, Interruption why) {
  if (why != Interruption::disk_full) return {.closes = why != Interruption::token_expired};
  std::string& output = outbox_.open(connection);
  for (RespSession& session = session_of(connection); session.count != 0; session.pop())
    output.append(session.front().replied ? session.front().early
                                          : shortage_reply(disk_full_text(), "may still be executed later"));
  return {connection.requests.count()};
}

std::string RespCodec::shortage_reply(std::string_view cause, std::string_view outcome) {
  metrics_.errors_total[static_cast<std::size_t>(wire::WireError::overload)].add();
  return fmt::format("-ERR {}; the command {}\r\n", cause, outcome);
}

void RespCodec::render(const RespSession::Pending& slot, const ReplyFrame& reply, const std::byte* payload,
                       std::string& output) const {
  resp::Writer out(output, slot.protocol);
  const std::size_t start = output.size();
  switch (reply.outcome) {
    case Outcome::reply:
      if (reply.is_refusal()) [[unlikely]] {
        const fbs::Object* const type = intake_.message_types().find(reply.message_type);
        out.error(
            fmt::format("REFUSED {}; the command changed nothing", type != nullptr ? type->name : "by the actor"));
        break;
      }
      try {
        const resp::Reply message{slot.shape, reply.message_type, payload};
        const auto write = [&] {
          if (slot.transaction == nullptr) return application_.render(message, out);
          slot.transaction->render(application_, message, slot.protocol, output);
        };
        if (run_with_landing(write)) break;
        output.erase(start);
        out.error(fmt::format("ERR the command was executed, but render() failed (trap {})",
                              trap_name(detail::pending_trap())));
        detail::clear_trap();
      } catch (...) {
        output.erase(start);
        out.error("ERR the command was executed, but render() threw an exception");
      }
      break;
    case Outcome::trapped:
    case Outcome::incomplete:
    case Outcome::stuck: {
      const wire::WireError error = error_of(reply).code;
      metrics_.errors_total[static_cast<std::size_t>(error)].add();
      const auto kind = static_cast<TrapKind>(reply.detail);
      out.error(fmt::format("ERR {} (trap {}){}", rejection_text(error), trap_name(kind), advice_for(kind)));
      break;
    }
    case Outcome::no_reply:
    case Outcome::rejected:  // Never occurs for RESP clients, whose requests are not deduplicated.
    case Outcome::session:
    case Outcome::stream_page:
    case Outcome::postponed:
      out.simple("OK");
      break;
  }
}

std::string_view RespCodec::uppercase_name(std::string_view name) {
  name_.assign(name);
  for (char& c : name_)
    if (c >= 'a' && c <= 'z') c = static_cast<char>(c - 'a' + 'A');
  return name_;
}

std::string RespCodec::rejection_reply(wire::WireError error) {
  metrics_.errors_total[static_cast<std::size_t>(error)].add();
  // A Redis replica rejects writes with READONLY. Use that error here, because it makes clients look for the leader.
  std::string_view code = error == wire::WireError::not_leader ? "READONLY" : "ERR";
  if (error == wire::WireError::forbidden) code = "NOPERM";

  // Clients may match the usual text, so the reason for an outage follows it.
  const std::string_view text = rejection_text(error);
  if (error == wire::WireError::not_leader && intake_.not_leader_text() != text)
    return fmt::format("-{} {}: {}\r\n", code, text, intake_.not_leader_text());
  return fmt::format("-{} {}\r\n", code, text);
}

detail::CodecFactory resp::serve(const resp::Application& application) {
  return [application](const CodecContext& context, const io::Endpoint* advertised) {
    return std::make_unique<RespCodec>(application, context, advertised);
  };
}

}  // namespace lockstep
