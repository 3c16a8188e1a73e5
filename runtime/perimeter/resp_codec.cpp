// SPDX-License-Identifier: Apache-2.0
#include "runtime/perimeter/resp_codec.hpp"

#include <fmt/format.h>

#include <algorithm>
#include <memory>

#include "lockstep/detail/assert.hpp"
#include "lockstep/trap.hpp"
#include "runtime/perimeter/resp_commands.hpp"

namespace lockstep {
namespace {

/// Derives the command size limit, allowing for RESP framing around each argument.
RespLimits limits_for(std::size_t max_payload_bytes) {
  RespLimits limits;
  limits.max_command_bytes = 2 * max_payload_bytes + limits.max_inline_bytes;
  limits.max_arguments = std::max(limits.max_arguments, max_payload_bytes / 8);
  return limits;
}

}  // namespace

RespCodec::RespCodec(Intake& intake, Outbox& outbox, PerimeterMetrics& metrics, const CodecLimits& limits,
                     const resp::Application& application)
    : intake_(intake),
      outbox_(outbox),
      metrics_(metrics),
      limits_(limits),
      application_(application),
      parser_(limits_for(intake.max_payload_bytes())),
      builder_(intake.max_payload_bytes()) {
  LOCKSTEP_ASSERT(application.translate != nullptr && application.render != nullptr,
                  "a RESP application must set the `translate` and `render` callbacks");
}

Consumed RespCodec::consume(Connection& connection, std::span<const std::byte> bytes, const Now& now) {
  if (connection.resp == nullptr) connection.resp = std::make_unique<RespSession>();
  if (started_ns_ < 0) started_ns_ = now.steady_ns;
  RespSession& session = *connection.resp;
  const std::string_view text(reinterpret_cast<const char*>(bytes.data()), bytes.size());
  Consumed consumed;
  while (consumed.bytes != text.size()) {
    // Stop reading once out-of-order replies fill half the output limit, because a client over it is disconnected.
    if (session.count >= limits_.max_in_flight || session.early_bytes >= outbox_.max_output_bytes() / 2) {
      consumed.then = Then::wait_replies;
      return consumed;
    }
    const RespParsed parsed = parser_.parse(text.substr(consumed.bytes), session.scan);
    if (parsed.status == RespParsed::Status::incomplete) return consumed;
    if (parsed.status == RespParsed::Status::broken) {
      metrics_.errors_total[static_cast<std::size_t>(wire::WireError::malformed)].add();
      reply_now(connection, fmt::format("-ERR {}\r\n", parsed.error_text));
      consumed.then = Then::drain;
      return consumed;
    }
    if (!parser_.arguments().empty()) consumed.then = run(connection, now);
    if (consumed.then == Then::wait_capacity) return consumed;
    consumed.bytes += parsed.bytes;
    if (consumed.then != Then::more) return consumed;
  }
  return consumed;
}

Consumed::Then RespCodec::run(Connection& connection, const Now& now) {
  const std::span<const std::string_view> arguments = parser_.arguments();
  reply_.clear();
  resp::Command command(uppercase_name(arguments[0]), arguments, connection.resp->database, builder_, reply_);
  try {
    application_.translate(command);
  } catch (const TrapError& trap) {  // translate() tried to build an invalid or oversized actor message.
    detail::clear_trap();
    reply_ = rejection_reply(trap.kind == TrapKind::misuse ? wire::WireError::verification_failed
                                                           : wire::WireError::too_large);
    reply_now(connection, reply_);
    return Then::more;
  } catch (...) {
    reply_now(connection, "-ERR the command was not executed, because translate() threw an exception\r\n");
    return Then::more;
  }
  return run_translated(connection, command, now);
}

Consumed::Then RespCodec::run_translated(Connection& connection, resp::Command& command, const Now& now) {
  if (command.is_forwarded()) return ask(connection, command, now);
  bool ends = false;
  if (!command.has_reply()) {
    const RespServerInfo info{metrics_.connections.value(), metrics_.requests_total.value(),
                              static_cast<std::uint64_t>(now.steady_ns - started_ns_) / 1'000'000'000,
                              application_.databases, connection.session};
    ends = reply_to_server_command(command, *connection.resp, info);
  }
  if (!command.has_reply()) {
    constexpr std::size_t longest_echo = 128;
    std::string name(parser_.arguments()[0].substr(0, longest_echo));
    std::ranges::replace_if(name, [](char c) { return c < ' ' || c > '~'; }, '?');
    resp::Writer(reply_).error(fmt::format("ERR unknown command '{}'", name));
  }
  reply_now(connection, reply_);
  return ends ? Then::drain : Then::more;
}

Consumed::Then RespCodec::ask(Connection& connection, const resp::Command& command, const Now& now) {
  RespSession& session = *connection.resp;
  const InboundMessage message{
      command.to().type,  command.message_type(),        command.to().key,
      connection.session, session.first + session.count, static_cast<std::uint32_t>(session.count),
      command.payload()};
  const Admission admission = intake_.submit(message, now.real_ns);
  if (admission == Admission::no_capacity) return Then::wait_capacity;
  if (admission == Admission::accepted) {
    session.push(command.shape());
    ++connection.in_flight;
    metrics_.requests_total.add();
  } else {
    reply_now(connection, rejection_reply(rejection(admission)));
  }
  return Then::more;
}

/// Queues a reply that needs no actor, such as PONG or an error, after the replies to all earlier commands.
void RespCodec::reply_now(Connection& connection, std::string_view text) {
  RespSession& session = *connection.resp;
  if (session.count == 0) {
    outbox_.open(connection).append(text);
    return;
  }
  RespSession::Pending& slot = *session.find(session.push(0));
  slot.early.assign(text);
  session.keep(slot);
}

bool RespCodec::send_reply(Connection& connection, const ReplyFrame& reply, const std::byte* payload) {
  if (connection.resp == nullptr) return false;  // The connection has sent no commands.
  RespSession& session = *connection.resp;
  RespSession::Pending* const slot = session.find(reply.request);
  if (slot == nullptr || slot->replied) return false;
  if (slot != &session.front()) {
    render(*slot, reply, payload, slot->early);
    session.keep(*slot);
    return true;
  }
  std::string& output = outbox_.open(connection);
  render(*slot, reply, payload, output);
  session.pop();
  for (; session.count != 0 && session.front().replied; session.pop()) output.append(session.front().early);
  return true;
}

void RespCodec::render(const RespSession::Pending& slot, const ReplyFrame& reply, const std::byte* payload,
                       std::string& output) const {
  resp::Writer out(output);
  const std::size_t start = output.size();
  switch (reply.outcome) {
    case Outcome::reply:
      try {
        application_.render({slot.shape, reply.message_type, payload}, out);
      } catch (...) {
        output.resize(start);
        out.error("ERR the command was executed, but render() threw an exception");
      }
      break;
    case Outcome::trapped:
    case Outcome::incomplete: {
      const auto error = reply.outcome == Outcome::trapped ? wire::WireError::trapped : wire::WireError::incomplete;
      metrics_.errors_total[static_cast<std::size_t>(error)].add();
      out.error(fmt::format("ERR {} (trap {})", rejection_text(error), trap_name(static_cast<TrapKind>(reply.detail))));
      break;
    }
    case Outcome::no_reply:
    case Outcome::rejected:  // Never occurs for RESP clients, whose requests are not deduplicated.
    case Outcome::session:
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
  return fmt::format("-ERR {}\r\n", rejection_text(error));
}

}  // namespace lockstep
