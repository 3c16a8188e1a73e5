// SPDX-License-Identifier: Apache-2.0
#pragma once

/// `verify --matrix` compares a baseline replay with replays under changed conditions. The baseline has fixed
/// addresses, a zeroed stack, and zeroed heap blocks in ascending order. Each Variation changes one condition, so a
/// differing result points to the cause of the nondeterminism.

#include <deque>
#include <string>
#include <string_view>
#include <vector>

#include "replay/checks/call_checker.hpp"
#include "replay/checks/handler_heap.hpp"
#include "replay/checks/hosted_checker.hpp"
#include "replay/checks/stack_filler.hpp"
#include "runtime/apply/execution.hpp"

namespace lockstep {

struct Variation {
  std::string_view name;
  std::string_view change;        ///< How this replay differs from the baseline replay.
  std::string_view likely_cause;  ///< Completes the advice "look for ...", which is printed after a difference.
};

/// The replays that `verify --matrix` compares with a baseline replay. Each changes one condition that must not
/// affect a deterministic handler. "repeat" changes nothing.
inline constexpr Variation variations[] = {
    {"calls", "forbidden calls are detected", ""},
    {"repeat", "the same conditions again", "the clock, a random source or a thread"},
    {"heap-order", "heap blocks in descending order", "a container that is ordered or hashed by pointer"},
    {"heap-fill", "new and freed heap blocks hold garbage", "a read of uninitialised or freed heap memory"},
    {"stack-fill", "the stack holds garbage", "a read of an uninitialised local variable"},
    {"addresses", "code, stack and heap at random addresses",
     "a pointer used as a value, or an uninitialised variable"},
    {"executors", "three executors instead of one", "a global variable that actors share"},
    {"restore", "new processes continue from snapshots", "a static, global or thread-local variable"},
    {"rebuild", "hosted objects are rebuilt often", "a hosted object that changes outside apply()"},
    {"cpu-features", "the C library uses no FMA or AVX", "a libm function such as sin(), exp() or pow()"},
    {"build", "another build", "changed code, or behaviour that depends on the compiler or its library"},
};

/// Returns the variables to set in a process that runs `variation`, as NAME=VALUE strings.
[[nodiscard]] std::vector<std::string> environment_for(std::string_view variation);

/// Alters this process's heap or stack for a replay, to expose handlers that depend on them. Create at most one
/// in the lifetime of a process.
class VariedConditions {
 public:
  /// Applies the conditions named by `variation` to the handlers of `execution`. Those handlers must then run on the
  /// calling thread. `hashes_hosted` turns on take_hosted_digest().
  VariedConditions(std::string_view variation, Execution& execution, bool hashes_hosted);

  /// Returns why the requested conditions could not be fully applied or a hosted object could not be hashed, or "".
  [[nodiscard]] std::string shortfall() const;
  /// Returns null unless this is the "calls" replay, which detects forbidden calls.
  [[nodiscard]] CallChecker* call_checker() { return call_checker_ ? &*call_checker_ : nullptr; }
  /// See HostedChecker::take_digest().
  [[nodiscard]] std::uint64_t take_hosted_digest(const Address& actor);
  /// See HostedChecker::final_digest().
  [[nodiscard]] std::uint64_t final_hosted_digest();
  /// Fails with ErrorCode::diverged if a rebuild of a hosted object has differed. Call at the end of the replay.
  [[nodiscard]] Result<void> check_rebuilds();

 private:
  std::string shortfall_;
  bool varies_heap_;
  std::optional<CallTraps> traps_;
  std::optional<CallChecker> call_checker_;
  std::deque<HandlerHeap> heaps_;
  std::deque<HostedChecker> hosted_;
  std::deque<StackFiller> stacks_;
};

}  // namespace lockstep
