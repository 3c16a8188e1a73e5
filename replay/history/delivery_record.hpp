// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Helpers that build an InvocationRecord, the readable description of one handler call, from the raw message or timer
/// that an executor delivered.

#include "replay/history/invocation_record.hpp"
#include "replay/history/replayer.hpp"

namespace lockstep {

[[nodiscard]] DecodedMessage decode_message(const DataDirectory& directory, std::uint32_t type,
                                            std::span<const std::byte> payload);

/// Returns the client request that caused a delivery, or nullopt if a timer caused it.
[[nodiscard]] std::optional<RequestId> request_of(const Delivery& delivery);
/// Returns an InvocationRecord with only the fields that are known before the handler runs (`id` to `principal`).
[[nodiscard]] InvocationRecord begin_record(const ObservedDelivery& observed);
/// Fills in the actor, the sender, the message and the effects.
void decode_delivery(const Replayer& replayer, const Delivery& delivery, std::span<const std::byte> effects,
                     InvocationRecord& record);

/// Returns the entry in the actor's timer table for a pending timer or a stuck call, or null if there is none.
[[nodiscard]] const TimerSlot* find_timer_slot(const Actor& actor, std::uint64_t timer);

}  // namespace lockstep
