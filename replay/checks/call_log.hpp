// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Logs the library and system calls of one handler invocation that could make it nondeterministic. Used by one thread
/// and by the signal handlers on that thread. Never allocates.

#include <array>
#include <cstdint>
#include <span>

namespace lockstep {

enum class CallKind : std::uint8_t { clock, entropy, environment, file, thread, system };

struct LoggedCall {
  static constexpr std::size_t max_frames = 64;

  CallKind kind = CallKind::system;
  const char* name = nullptr;  ///< Null for a system call that is known only by its number.
  long number = 0;             ///< The system call number, if any.
  /// Addresses of the call sites, innermost first. Unused entries are 0.
  std::array<std::uintptr_t, max_frames> stack{};
  /// An entry can stand for several calls. Their stacks have this many innermost frames in common.
  std::size_t common_frames = max_frames;
};

class CallLog {
 public:
  static constexpr std::size_t capacity = 192;

  /// Starts an empty log for the calling thread.
  void start();
  /// Returns the calls since start(). Repeated calls with the same stack appear once. In a long log, so do calls
  /// with the same innermost frames. A log of `capacity` calls may be incomplete.
  std::span<const LoggedCall> stop();

  /// Adds `call` to the thread's log, if one is started. The recorded backtrace starts at the frame whose return
  /// address or interrupted instruction is `resume_at`.
  static void add(LoggedCall call, std::uintptr_t resume_at);

 private:
  void merge_or_append(const LoggedCall& call);

  std::array<LoggedCall, capacity> calls_;
  std::size_t count_ = 0;
  std::size_t compared_frames_ = LoggedCall::max_frames;
};

/// Intercepts a fixed list of library functions, so that calls to them are logged. Some of them, such as
/// std::random_device, make no system call, so CallTraps cannot detect them. The others are on the list for machines on
/// which CallTraps is unavailable. Thread-safe, and cannot be undone.
void log_library_calls();

}  // namespace lockstep
