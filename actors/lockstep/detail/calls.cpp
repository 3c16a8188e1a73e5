// SPDX-License-Identifier: Apache-2.0
#include "lockstep/detail/calls.hpp"

#include <cstring>

#include "lockstep/detail/digest.hpp"

namespace lockstep {

TimerId ActorCalls::open(const Address& callee, std::uint32_t request_type, std::span<const std::byte> request,
                         std::uint32_t answer_bytes) {
  const CallRecord record{
      .callee = callee, .request_type = request_type, .request_bytes = static_cast<std::uint32_t>(request.size())};
  const TimerId id = timers_.set(never, 0, call_slot_type, object_bytes(record), record.answer_offset() + answer_bytes);
  write(find(id)->request().data(), request);
  return id;
}

const CallRecord* ActorCalls::find(TimerId id) const {
  const std::optional<DueTimer> slot = timers_.find(id);
  if (!slot || slot->message_type != call_slot_type) return nullptr;
  return reinterpret_cast<const CallRecord*>(slot->payload.data());
}

std::uint16_t ActorCalls::store_outcome(TimerId id, std::span<const std::byte> answer, TrapKind failure,
                                        Principal principal) {
  const CallRecord* const stored = find(id);
  CallRecord record = *stored;
  record.answer_bytes = static_cast<std::uint32_t>(answer.size());
  record.failure = failure;
  record.principal = principal;
  if (record.attempts != UINT16_MAX) ++record.attempts;
  write(stored, object_bytes(record));
  write(stored->answer().data(), answer);
  return record.attempts;
}

void ActorCalls::write(const void* to, std::span<const std::byte> from) {
  if (from.empty()) return;
  void* const bytes = const_cast<void*>(to);
  arena_.before_write(bytes, from.size());
  std::memcpy(bytes, from.data(), from.size());
}

}  // namespace lockstep
