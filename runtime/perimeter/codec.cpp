// SPDX-License-Identifier: Apache-2.0
#include "runtime/perimeter/codec.hpp"

#include <fmt/format.h>

#include "lockstep/detail/assert.hpp"
#include "runtime/authentication/authentication.hpp"

namespace lockstep {

void PerimeterMetrics::count_error(Connection& connection, wire::WireError error) {
  using enum wire::WireError;
  errors_total[static_cast<std::size_t>(error)].add();
  const bool is_state_of_node = error == overload || error == not_leader || error == halted || error == behind ||
                                error == stopping || error == quarantined;
  if (!is_state_of_node) connection.useless.note_fault();
}

wire::WireError rejection(Admission admission) {
  switch (admission) {
    case Admission::unknown_type:
      return wire::WireError::unknown_type;
    case Admission::invalid_key:
      return wire::WireError::invalid_key;
    case Admission::forbidden:
      return wire::WireError::forbidden;
    case Admission::too_large:
      return wire::WireError::too_large;
    case Admission::verification_failed:
      return wire::WireError::verification_failed;
    case Admission::halted:
      return wire::WireError::halted;
    case Admission::not_leader:
      return wire::WireError::not_leader;
    case Admission::banned:
      return wire::WireError::quarantined;
    case Admission::disk_full:
    case Admission::memory_full:
      return wire::WireError::overload;
    case Admission::accepted:
    case Admission::no_capacity:
      break;
  }
  LOCKSTEP_ASSERT(false, "only a rejected request can be converted to a client error code");
  return {};
}

wire::ErrorBody error_of(const ReplyFrame& reply) {
  using enum wire::WireError;
  if (reply.outcome == Outcome::rejected) return {static_cast<wire::WireError>(reply.detail)};
  return {reply.outcome == Outcome::trapped ? trapped
          : reply.outcome == Outcome::stuck ? pending
                                            : incomplete,
          reply.detail};
}

std::string_view rejection_text(wire::WireError error) {
  switch (error) {
    case wire::WireError::malformed:
      return "malformed frame";
    case wire::WireError::version:
      return "unsupported protocol version; this node supports version 2";
    case wire::WireError::unknown_type:
      return "the actor type does not accept this message from clients; check its Accepts list, whether the message "
             "is a request or a query, and whether the client was built for another release";
    case wire::WireError::invalid_key:
      return "the actor key is outside the Keys that the actor type declares";
    case wire::WireError::unauthenticated:
      return report_of(Authentication::unknown_credential).text;
    case wire::WireError::token_expired:
      return report_of(Authentication::expired).text;
    case wire::WireError::rate_limited:
      return "this client has exceeded its rate limit";
    case wire::WireError::unknown_stream:
      return "the actor type has no public stream of this name; check its PublicStreams list";
    case wire::WireError::forbidden:
      return "the actor does not admit this client; a user needs ForUsers or for_users(), or else ForOwner or "
             "for_owner() and the user's principal as the key; may_read() can also deny a stream";
    case wire::WireError::too_large:
      return "the message is larger than the node accepts";
    case wire::WireError::verification_failed:
      return "the payload is not a valid message of its type";
    case wire::WireError::overload:
      return "the node is overloaded; try again later";
    case wire::WireError::unsupported:
      return "the node does not support this operation";
    case wire::WireError::trapped:
      return "the operation failed and changed no state";
    case wire::WireError::incomplete:
      return "the request partly took effect: its first handler succeeded, but a later handler failed";
    case wire::WireError::pending:
      return "one of the request's calls got stuck, so it may complete later or not at all; query its result";
    case wire::WireError::quarantined:
      return "this type of request is banned for a time, because it crashed the program, leaked memory or caused slow "
             "rebuilds; retry later";
    case wire::WireError::wrong_cluster:
      return "this node is not in the cluster that the client first reached; after a restore, create a new client";
    case wire::WireError::behind:
      return row_of(Condition::behind).client_error;
    case wire::WireError::stopping:
      return row_of(Condition::stopping).client_error;
    case wire::WireError::halted:
      return row_of(Condition::halted).client_error;
    case wire::WireError::window:
      return "too many unacknowledged requests: the limit is reply_window; acknowledge earlier replies first";
    case wire::WireError::stale:
      return "this request number was already acknowledged by the client, so it cannot be retried";
    case wire::WireError::no_session:
      return "no such session; it expired or was closed";
    case wire::WireError::reply_lost:
      return "the request was already executed, but its reply did not fit the reply cache";
    case wire::WireError::not_leader:
      return "this node is not the leader";
    case wire::WireError::session_moved:
      return "the session was resumed over another connection";
  }
  return "unknown error";
}

std::string rate_limit_text(std::uint32_t wait_ms) {
  return fmt::format("{}; retry in {} ms", rejection_text(wire::WireError::rate_limited), wait_ms);
}

}  // namespace lockstep
