// SPDX-License-Identifier: Apache-2.0
#pragma once

#include <cstdint>

namespace lockstep {

/// Result of the duplicate check for a request. The handler runs only for `fresh`.
enum class Verdict : std::uint8_t {
  fresh,        ///< New request, now recorded.
  replied,      ///< Duplicate with a stored reply.
  attached,     ///< Duplicate of a request that is still running.
  lost,         ///< Duplicate whose reply is not stored.
  stale,        ///< Already acknowledged by the client.
  no_session,   ///< Unknown session.
  no_capacity,  ///< No room to record the request of a session.
  keys_full,    ///< No room to record another key of this principal.
  mismatch,     ///< The idempotency key belongs to a different message.
  unknown,      ///< A lookup found no earlier attempt.
  undecided,    ///< Nothing was recorded. Ask again when the other executors have finished the previous batch.
};

}  // namespace lockstep
