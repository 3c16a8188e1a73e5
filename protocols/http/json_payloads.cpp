// SPDX-License-Identifier: Apache-2.0
#include "protocols/http/json_payloads.hpp"

#include <algorithm>

#include "base/error.hpp"

namespace lockstep::http {
namespace {

std::unexpected<PayloadConverter::Failure> failure_of(const Problem& problem,
                                                      const std::optional<Address>& actor = {}) {
  return std::unexpected(PayloadConverter::Failure{problem.kind.counted_as, problem.json(/*has_status=*/true), actor});
}

/// Differs from problem_of() for the errors that mean something else in a session than for an idempotency key.
Problem session_problem(const wire::ErrorBody& error) {
  using enum wire::WireError;
  const std::string text(rejection_text(error.code));
  if (error.code == window || error.code == stale) return {problems::malformed, text};
  if (error.code == too_large) return {problems::too_large, text};
  Problem problem = problem_of(error);
  if (error.code == halted) problem.kind.executed = "unknown";
  return problem;
}

}  // namespace

JsonPayloads::JsonPayloads(const CodecContext& context)
    : intake_(context.intake),
      router_(context.application),
      bodies_(context.application.message_types(), intake_.max_payload_bytes()) {}

PayloadConverter::Converted<PayloadConverter::Target> JsonPayloads::read(Connection& connection, wire::FrameKind kind,
                                                                         std::string_view text) {
  if (text.substr(0, text.find('\n')).size() > RequestParser::max_header_bytes)
    return failure_of({problems::not_found, "the payload must start with a path and a newline"});
  const Checked<Target> target = find_target(connection, kind, text);
  if (!target) return failure_of(target.error(), router_.actor());
  return *target;
}

Checked<PayloadConverter::Target> JsonPayloads::find_target(Connection& connection, wire::FrameKind kind,
                                                            std::string_view text) {
  const std::string_view path = text.substr(0, text.find('\n'));
  const Resource resource = LOCKSTEP_TRY(router_.locate(path));
  if (kind == wire::FrameKind::subscribe) {
    if (resource.kind != Resource::Kind::stream)
      return reject(problems::not_found, "the path of a subscription must be /v1/ACTOR/KEY/streams/NAME");
    return Target{.actor = resource.actor, .id = resource.stream};
  }
  if (resource.kind != Resource::Kind::message)
    return reject(problems::not_found, "the path of a message must be /v1/ACTOR/KEY/MESSAGE");
  if (kind != wire::FrameKind::request && !resource.handler->is_query())
    return reject(problems::invalid_header, "this message is not a query; send it as a request");
  const std::string_view body = text.substr(std::min(text.size(), path.size() + 1));
  const std::span<const std::byte> message = LOCKSTEP_TRY(bodies_.read(connection, body, *resource.handler));
  return Target{resource.actor, resource.handler->message_type, resource.handler->is_query(), message};
}

PayloadConverter::Converted<std::string_view> JsonPayloads::print(std::uint32_t message_type,
                                                                  std::span<const std::byte> message) {
  if (message_type == 0) return empty_reply_json;
  if (message_type == printed_type_ && std::ranges::equal(message, printed_message_)) return printed_text_;
  printed_type_ = 0;
  const Checked<std::string_view> text = bodies_.print(message_type, message);
  if (!text) return failure_of(text.error());
  printed_type_ = message_type;
  printed_message_.assign(message.begin(), message.end());
  printed_text_ = *text;
  return printed_text_;
}

std::string JsonPayloads::print_error(const wire::ErrorBody& error, std::string_view text) const {
  Problem problem = session_problem(error);
  if (!text.empty()) problem.message = text;
  if (error.code == wire::WireError::not_leader) problem.leader = leader_url(intake_);
  return problem.json(/*has_status=*/true);
}

std::string JsonPayloads::print_key_error(wire::WireError error) const {
  return problem_of({error}).json(/*has_status=*/true);
}

}  // namespace lockstep::http
