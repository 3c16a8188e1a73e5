// SPDX-License-Identifier: Apache-2.0
#include "actors/src/messages/calls.hpp"

#include <algorithm>
#include <cstring>

#include "lockstep/detail/digest.hpp"

namespace lockstep {

void ActorCalls::shrink_reservation() {
  const std::uint64_t units = timers().needed_units() + kept_units();
  if (units >= header_.reserved_units) return;
  header_.reserved_units = static_cast<std::uint32_t>(units);
  arena_.reserve_capacity(16 * units);
}

TimerId ActorCalls::store(const Delivery& outcome) {
  close(outcome);
  const std::span<const std::byte> key = outcome.sender.string_key.stored();
  const CallRecord record{.short_callee = outcome.sender,
                          .request_type = outcome.message_type,
                          .request_bytes = static_cast<std::uint32_t>(outcome.call_request.size()),
                          .answer_bytes = static_cast<std::uint32_t>(outcome.payload.size()),
                          .failure = outcome.failure,
                          .key_units = static_cast<std::uint8_t>(key.size() / 16),
                          .principal = outcome.principal};
  const std::uint64_t used_bytes = arena_.header().high_water_bytes;
  const TimerId id = timers().set(TimerSlot::never, 0, call_slot_type, object_bytes(record),
                                  record.key_units * 16U + record.answer_offset() + outcome.answer.max_bytes);
  header_.reserved_units -= static_cast<std::uint32_t>((arena_.header().high_water_bytes - used_bytes) / 16);
  write(find(id)->key().data(), key);
  write(find(id)->request().data(), outcome.call_request);
  write(find(id)->answer().data(), outcome.payload);
  return id;
}

const CallRecord* ActorCalls::find(TimerId id) const {
  const std::optional<DueTimer> slot = timers().find(id);
  if (!slot || slot->message_type != call_slot_type) return nullptr;
  return reinterpret_cast<const CallRecord*>(slot->payload.data());
}

std::uint16_t ActorCalls::count_failure(TimerId id, TrapKind trap) {
  write(&find(id)->trap, object_bytes(trap));
  const std::uint16_t& attempts = find(id)->attempts;
  const auto counted = static_cast<std::uint16_t>(std::min(attempts + 1, int{UINT16_MAX}));
  write(&attempts, object_bytes(counted));
  return counted;
}

void ActorCalls::abandon(TimerId id) {
  const TrapKind& failure = find(id)->failure;
  if (failure == TrapKind::none || failure == TrapKind::in_doubt) write(&failure, object_bytes(TrapKind::abandoned));
}

void ActorCalls::fail(TimerId id) {
  const TrapKind& failure = find(id)->failure;
  if (failure == TrapKind::in_doubt) write(&failure, object_bytes(TrapKind::refused));
}

bool ActorCalls::has_any() const {
  bool has_calls = header_.open_calls != 0;
  timers().for_each([&](const TimerSlot& slot) { has_calls |= slot.message_type == call_slot_type; });
  return has_calls;
}

void ActorCalls::write(const void* to, std::span<const std::byte> from) {
  if (from.empty()) return;
  void* const bytes = const_cast<void*>(to);
  arena_.before_write(bytes, from.size());
  std::memcpy(bytes, from.data(), from.size());
}

}  // namespace lockstep
