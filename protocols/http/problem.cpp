// SPDX-License-Identifier: Apache-2.0
#include "protocols/http/problem.hpp"

#include <fmt/format.h>

#include "base/json_writer.hpp"
#include "runtime/perimeter/codec.hpp"
#include "runtime/perimeter/keyed_requests.hpp"

namespace lockstep::http {

std::string Problem::json(bool has_status) const {
  const std::pair<std::string_view, std::string_view> details[] = {
      {"message", message}, {"executed", kind.executed}, {"field", field}, {"trap", trap}, {"leader", leader}};
  std::string text;
  JsonWriter writer(text);
  writer.begin_object();
  if (has_status) writer.key("status").verbatim(kind.status.substr(0, 3));
  writer.key("error").begin_object();
  writer.key("code").string(kind.code);
  for (const auto& [name, value] : details)
    if (!value.empty()) writer.key(name).string(value);
  if (!refusal.empty()) writer.key("refusal").verbatim(refusal);
  if (retry_after_ms != 0) writer.key("retry_after_ms").integer(retry_after_ms);
  writer.end_object();
  writer.end_object();
  return text;
}

std::string leader_url(const Intake& intake) {
  const std::vector<MemberAddresses> members = intake.members();
  const auto leader = std::ranges::find(members, intake.leader(), &MemberAddresses::id);
  return leader == members.end() ? "" : leader->http;
}

Problem problem_of(const wire::ErrorBody& error) {
  using wire::WireError;
  const std::string text(rejection_text(error.code));
  const auto trap = static_cast<TrapKind>(error.detail);
  const auto trap_problem = [&](const ProblemKind& kind) {
    return Problem{.kind = kind, .message = fmt::format("{}: {}", text, trap_text(trap)), .trap = trap_name(trap)};
  };
  switch (error.code) {
    case WireError::trapped:
      if (trap != TrapKind::no_actor) return trap_problem(problems::trapped);
      return {problems::no_actor,
              "the actor does not exist: no message has created it, or it has stopped; if the cause is an actor that "
              "its transaction invoked, the node's log names that actor"};
    case WireError::incomplete:
      return trap_problem(problems::incomplete);
    case WireError::pending:
      return trap_problem(problems::pending);
    case WireError::quarantined:
      return {problems::quarantined, text};
    case WireError::malformed:
    case WireError::version:
    case WireError::verification_failed:
      return {problems::malformed, text};
    case WireError::unsupported:
      return {problems::unsupported, text};
    case WireError::unauthenticated:
      return {problems::unauthenticated, text};
    case WireError::token_expired:
      return {problems::token_expired, text};
    case WireError::wrong_cluster:
      return {problems::wrong_cluster, text};
    case WireError::no_session:
    case WireError::session_moved:
      return {problems::no_session, text};
    case WireError::rate_limited:
      return {.kind = problems::rate_limited, .message = rate_limit_text(error.detail), .retry_after_ms = error.detail};
    case WireError::forbidden:
      return {problems::forbidden, text};
    // In this function, too_large can only come from a subscription whose next event is too large for any node to send.
    case WireError::too_large:
      return {problems::too_large,
              "the next event exceeds [genesis] message_bytes; raise that limit, or subscribe from a later position"};
    case WireError::reply_lost:
      return {problems::reply_lost, text};
    case WireError::not_leader:
      return {problems::not_leader, text};
    case WireError::stale:
      return {problems::key_mismatch, std::string(key_mismatch_text)};
    case WireError::window:
      return {problems::keys_full, std::string(keys_full_text)};
    default:
      return {{problems::unavailable.status, problems::unavailable.code, error.code}, text};
  }
}

}  // namespace lockstep::http
