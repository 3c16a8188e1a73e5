// SPDX-License-Identifier: Apache-2.0
#pragma once

/// The types that SessionTable and IdempotencyTable share. Both tables ensure that a retried request runs once.

#include <cstddef>
#include <cstdint>
#include <span>

#include "lockstep/detail/effects.hpp"

namespace lockstep {

struct RequestKey {
  std::uint64_t session = 0;
  std::uint64_t request = 0;
  friend auto operator<=>(const RequestKey&, const RequestKey&) = default;
};

/// Result of the duplicate check for a request. The handler runs only for `fresh`.
enum class Verdict : std::uint8_t {
  fresh,        ///< New request, now recorded.
  replied,      ///< Duplicate with a cached reply.
  attached,     ///< Duplicate of a request that is still running.
  lost,         ///< Duplicate whose reply was not cached.
  stale,        ///< Already acknowledged by the client.
  no_session,   ///< Unknown session.
  no_capacity,  ///< No memory to record the request.
  keys_full,    ///< The client identity has used up its share of idempotency_bytes.
  mismatch,     ///< The idempotency key belongs to a different message.
};

/// A stored reply, which is sent again on a retry. `payload` is valid until the table is next modified.
struct CachedReply {
  EffectKind kind = EffectKind::nothing;
  TrapKind trap = TrapKind::none;
  std::uint32_t message_type = 0;
  std::span<const std::byte> payload = {};
};

struct RequestAdmission {
  Verdict verdict = Verdict::fresh;
  std::uint64_t route = 0;  ///< Connection to reply to; 0 if the session is unknown.
  CachedReply reply = {};   ///< Set if `verdict` is Verdict::replied.
};

}  // namespace lockstep
