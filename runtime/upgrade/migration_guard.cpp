// SPDX-License-Identifier: Apache-2.0
#include "runtime/upgrade/migration_guard.hpp"

#include <unistd.h>

#include "lockstep/state_view.hpp"

namespace lockstep {
namespace {

constexpr std::uint32_t migration_watch_ms = 100;

/// While this object exists, the signal handlers blame a crash or timeout of this thread on the application's
/// migration code.
class MigrationScope {
 public:
  explicit MigrationScope(CrashContext& context) : context_(context) {
    context_.marker->step();
    active_crash_context = &context_;
  }
  ~MigrationScope() {
    active_crash_context = nullptr;
    context_.recovery = nullptr;
    context_.marker->step();
  }

 private:
  CrashContext& context_;
};

}  // namespace

MigrationGuard::MigrationGuard(const Application& application) : context_{&application, &marker_} {
  marker_.thread.store(prepare_thread_for_crashes().id, std::memory_order_relaxed);
  if (timeout_ms_ != 0)
    watchdog_.emplace("watchdog", std::chrono::milliseconds(migration_watch_ms), [this] { watch(); });
}

void MigrationGuard::run(const SnapshotArena& actor, const std::function<void()>& code) {
  marker_.invocation = {.key = actor.actor_key, .actor_type = actor.actor_type};
  limit_ms_.store(timeout_ms_ + actor.image_bytes / 1024, std::memory_order_relaxed);
  sigjmp_buf landing;
  const MigrationScope scope(context_);
  if (sigsetjmp(landing, 0) != 0) {
    // If the migration failed inside malloc(), the heap may still be locked, and reporting the error could deadlock.
    // Set an alarm that ends the process in that case.
    if (context_.is_heap_suspect) ::alarm(20);
    throw StateError(describe_failure());
  }
  context_.recovery = &landing;
  code();
}

void MigrationGuard::watch() {
  const std::uint64_t step = marker_.steps.load(std::memory_order_relaxed);
  watched_ms_ = step == watched_step_ ? watched_ms_ + migration_watch_ms : 0;
  watched_step_ = step;
  if (step % 2 == 0 || watched_ms_ <= limit_ms_.load(std::memory_order_relaxed)) return;
  marker_.overdue_step.store(step, std::memory_order_relaxed);
  ::tgkill(::getpid(), marker_.thread.load(std::memory_order_relaxed), timeout_signal);
}

std::string MigrationGuard::describe_failure() const {
  std::string frames = context_.backtrace.text();
  if (const auto framework = frames.find(" lockstep::detail::StateConverter::"); framework != std::string::npos)
    frames.resize(frames.rfind('\n', framework));
  if (context_.signal != timeout_signal) return fmt::format("the migration code crashed: {}{}", context_.cause, frames);
  return fmt::format(
      "the migration code ran for more than {} ms; raise [threads] handler_timeout_ms if it needs more time{}",
      limit_ms_.load(std::memory_order_relaxed), frames);
}

}  // namespace lockstep
