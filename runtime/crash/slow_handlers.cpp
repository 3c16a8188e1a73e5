// SPDX-License-Identifier: Apache-2.0
#include "runtime/crash/slow_handlers.hpp"

#include <fmt/format.h>

#include "runtime/crash/crash_handler.hpp"

namespace lockstep {

SlowHandlers::SlowHandlers(const Application& application, std::size_t executors)
    : application_(application),
      handlers_(application),
      by_handler_(handlers_.all().size() + 1),
      counted_steps_(executors) {}

std::optional<std::string> SlowHandlers::observe(std::size_t executor, const RunningInvocation& running,
                                                 std::int64_t cpu_ns, std::int64_t now_ns) {
  if (!is_serving_.load(std::memory_order_relaxed)) return std::nullopt;  // Pairs with start_serving().
  if (cpu_ns < slow_ns || counted_steps_[executor] == running.step) return std::nullopt;
  counted_steps_[executor] = running.step;

  const InvocationInfo& invocation = running.invocation;
  const bool is_outcome = invocation.kind == InvocationKind::answered || invocation.kind == InvocationKind::failed;
  const auto position = handlers_.find(invocation.actor_type, invocation.message_type, is_outcome);
  History& history = by_handler_[position.value_or(by_handler_.size() - 1)];
  history.total.add();
  if (now_ns < history.next_warning_ns) return std::nullopt;
  history.next_warning_ns = now_ns + warning_interval_ns;

  const std::string advice = invocation.id.is_valid()
                                 ? fmt::format("to see what it did, use `replay trace {}`", invocation.id.text())
                                 : "make the query read less";
  return fmt::format("slow handler: {} has used over {} ms of CPU time, and other requests wait for it; {}",
                     fmt::to_string(describe_invocation(application_, invocation)), slow_ns / 1'000'000, advice);
}

}  // namespace lockstep
