// SPDX-License-Identifier: Apache-2.0
#include "replay/trace/perfetto_events.hpp"

#include <nlohmann/json.hpp>

#include "lockstep/detail/digest.hpp"

namespace lockstep {
namespace {

/// `phase` is "s" for the start of a flow, "t" for a step or "f" for its end. The event binds to the enclosing slice.
nlohmann::json flow_event(const char* phase, const char* name, const InvocationId& id) {
  // Limit the flow id to 53 bits, so that JSON readers that parse numbers as doubles do not round it.
  const std::uint64_t flow = xxh3_64(std::as_bytes(std::span(&id, 1)), name_id(name)) >> 11U;
  return {{"ph", phase}, {"name", name}, {"cat", name}, {"id", flow}, {"bp", "e"}};
}

}  // namespace

void PerfettoEvents::add(const CausalTree& tree) {
  for (const TracedInvocation& invocation : tree.invocations) {
    const InvocationRecord& record = invocation.record;
    const std::string name = record.message.type + (record.trap != TrapKind::none ? " (trap)" : "");
    emit(invocation, {{"ph", "X"}, {"name", name}, {"dur", TracedInvocation::nominal_ns / 1000}, {"args", record}});
    if (!record.timers_set.empty()) emit(invocation, flow_event("s", "timer", record.id));
    if (!record.parent) continue;
    if (record.kind == InvocationKind::timer) {
      emit(invocation, flow_event("t", "timer", *record.parent));
    } else {
      emit(tree.invocations[invocation.parent], flow_event("s", "message", record.id));
      emit(invocation, flow_event("f", "message", record.id));
    }
  }
}

/// Adds the invocation's thread id and timestamp to `event`, and emits it. A flow event is placed 1 us after the start,
/// so that it falls inside the invocation's slice.
void PerfettoEvents::emit(const TracedInvocation& invocation, nlohmann::json event) {
  const auto [thread, is_new] = threads_.try_emplace(invocation.record.address, threads_.size() + 1);
  if (is_new)
    receive_({{"ph", "M"},
              {"name", "thread_name"},
              {"pid", 1},
              {"tid", thread->second},
              {"args", {{"name", invocation.record.actor}}}});
  const std::int64_t start_us = invocation.start_ns / 1000;
  event.update({{"pid", 1}, {"tid", thread->second}, {"ts", start_us + (event.contains("dur") ? 0 : 1)}});
  receive_(event);
}

}  // namespace lockstep
