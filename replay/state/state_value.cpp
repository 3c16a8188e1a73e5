// SPDX-License-Identifier: Apache-2.0
#include "replay/state/state_value.hpp"

#include <fmt/format.h>

#include <algorithm>
#include <cstring>

#include "base/decimal.hpp"
#include "base/json_text.hpp"
#include "lockstep/detail/calls.hpp"
#include "replay/record_printer.hpp"
#include "replay/state/state_names.hpp"

namespace lockstep {
namespace {

/// Returns true if `view` has at most `budget` fields and elements, counting nested ones. Deducts them from `budget`.
bool fits_in_parts(const StateView& view, std::uint64_t& budget) {
  const std::uint64_t size = view.size();
  if (size > budget) return false;
  budget -= size;
  return std::ranges::all_of(view.entries(),
                             [&](const StateEntry& entry) { return fits_in_parts(entry.value, budget); });
}

std::span<const std::byte> timer_bytes(std::span<const std::byte> bytes, std::uint64_t offset, std::uint64_t count) {
  if (offset > bytes.size() || count > bytes.size() - offset) throw StateError("a timer or call is out of bounds");
  return bytes.subspan(offset, count);
}

template <class T>
T timer_object(std::span<const std::byte> bytes, std::uint64_t offset) {
  T object;
  std::memcpy(&object, timer_bytes(bytes, offset, sizeof object).data(), sizeof object);
  return object;
}

std::uint64_t link_offset(Link link) {
  return std::uint64_t{link.units} * 16;
}

StateValue describe_stored_timer(const StoredTimer& timer, const MessageDecoder& decoder) {
  const TimerSlot& slot = timer.slot;
  const std::string message = decoder.name(slot.message_type);
  const std::string body = decoder.json(slot.message_type, timer.payload).value_or("null");
  return {"timer",
          fmt::format("{} {} at {}{}", message, body, time_text(slot.deadline_ns),
                      slot.period_ns == 0 ? "" : ", every " + period_text(slot.period_ns)),
          fmt::format(R"({{"message":{},"body":{},"deadline_ns":{},"period_ns":{}}})", json_text(message), body,
                      slot.deadline_ns, slot.period_ns)};
}

StateValue describe_stored_call(const StoredTimer& timer, const StateSource& source) {
  const auto call = timer_object<CallRecord>(timer.payload, 0);
  const auto request = timer_bytes(timer.payload, sizeof call, call.request_bytes);
  const std::string message = source.decoder().name(call.request_type);
  const std::string body = source.decoder().json(call.request_type, request).value_or("null");
  const std::string callee = actor_name(source.manifest(), call.callee);
  const bool will_retry = timer.slot.deadline_ns != ActorCalls::never;
  const std::string status = fmt::format(
      "{}() trapped {}, {}", call.failure == TrapKind::none ? "answered" : "failed", pluralize(call.attempts, "time"),
      will_retry ? "next attempt at " + time_text(timer.slot.deadline_ns) : "no attempt is scheduled");
  return {"call", fmt::format("{} {} to {}, {}", message, body, callee, status),
          fmt::format(R"({{"message":{},"body":{},"callee":{},"failed_attempts":{},"retry_ns":{}}})",
                      json_text(message), body, json_text(callee), call.attempts,
                      will_retry ? std::to_string(timer.slot.deadline_ns) : "null")};
}

}  // namespace

StateValue StateValue::of(const StateView& view) {
  constexpr std::uint64_t shown_elements = 4;
  std::uint64_t budget = 100;
  return {view.descriptor().name_of(view.type()), view.text(shown_elements),
          fits_in_parts(view, budget) ? view.json() : "", view.size()};
}

std::string StateValue::json_members() const {
  return fmt::format(R"("type":{},"size":{},"text":{}{})", json_text(type), size, json_text(text),
                     value.empty() ? "" : R"(,"value":)" + value);
}

std::string StoredTimer::name() const {
  return fmt::format("{} {}", is_call() ? "call" : "timer", static_cast<std::uint64_t>(slot.id));
}

StateValue StoredTimer::describe(const StateSource& source) const {
  return is_call() ? describe_stored_call(*this, source) : describe_stored_timer(*this, source.decoder());
}

bool StoredTimer::operator==(const StoredTimer& other) const {
  return slot.id == other.slot.id && slot.deadline_ns == other.slot.deadline_ns &&
         slot.period_ns == other.slot.period_ns && slot.message_type == other.slot.message_type &&
         std::ranges::equal(payload, other.payload);
}

std::vector<StoredTimer> stored_timers(std::span<const std::byte> image) {
  const auto header = timer_object<ActorHeader>(image, sizeof(ArenaHeader));
  std::vector<StoredTimer> timers;
  for (std::uint64_t i = 0; i < header.timer_capacity; ++i) {
    const auto slot = timer_object<TimerSlot>(image, link_offset(header.timer_slots) + i * sizeof(TimerSlot));
    if (slot.id != TimerId::none) timers.push_back({slot, timer_bytes(image, link_offset(slot.payload), slot.length)});
  }
  std::ranges::sort(timers, {}, [](const StoredTimer& timer) { return timer.slot.id; });
  return timers;
}

std::optional<StateValue> open_calls(std::span<const std::byte> image) {
  const std::uint32_t count = timer_object<ActorHeader>(image, sizeof(ArenaHeader)).open_calls;
  if (count == 0) return std::nullopt;
  return StateValue{"calls", fmt::format("{} awaiting {}", count, count == 1 ? "its outcome" : "their outcomes"),
                    std::to_string(count)};
}

}  // namespace lockstep
