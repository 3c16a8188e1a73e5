// SPDX-License-Identifier: Apache-2.0
#pragma once

/// A StepSearch finds the instructions of a handler that make conditions true. Unlike a StoreWatch, it needs no
/// address, so it works for values of a saved form, whose origin in a hosted object is unknown.
///
/// It is a binary search. Each probe is a forked process that single-steps a number of instructions, and then evaluates
/// the conditions. The evaluation may crash or hang on a half-changed object, and the search then tries a nearby
/// instruction. A call of a shared library counts as one instruction. For x86-64, in a process with one running thread.

#include <csignal>
#include <cstddef>
#include <cstdint>
#include <functional>
#include <map>
#include <optional>
#include <string>
#include <vector>

#include "runtime/crash/backtrace.hpp"

namespace lockstep {

class StepSearch {
 public:
  /// The search finds nothing in a longer handler. The number includes the instructions of shared libraries.
  static constexpr std::uint32_t max_instructions = 200'000;
  /// Returns a bit for each condition that holds, or nullopt if that is unknown.
  using Evaluate = std::function<std::optional<std::uint32_t>()>;

  /// Call directly before the handler. Returns a call stack for each of the first `conditions` that was found, in the
  /// order of execution. Also returns in each probe, with no result. The caller must run the handler in both cases.
  [[nodiscard]] std::vector<Backtrace> run(std::size_t conditions, Evaluate evaluate);
  /// Call directly after the handler. Ends the process if it is a probe.
  void end_handler();
  /// Says why the last run() found no line. Returns an empty string in a probe.
  [[nodiscard]] std::string failure_reason() const;

 private:
  /// The state before one instruction.
  struct Probe {
    std::uint32_t step = 0;
    std::optional<std::uint32_t> conditions = {};
    Backtrace stack = {};
    int exit_status = 0;
  };

  [[nodiscard]] std::uint32_t last_step_without(std::uint32_t condition, std::uint32_t end);
  [[nodiscard]] const Probe& probe(std::uint32_t step);
  void start_stepping();
  static void on_step(int signal, siginfo_t* info, void* context);
  [[noreturn]] void report(ucontext_t& registers);

  Evaluate evaluate_;
  std::map<std::uint32_t, Probe> probes_;

  // In a probe.
  int pipe_ = -1;
  std::uint32_t goal_ = 0;
  std::uint32_t steps_ = 0;
  std::uint32_t instructions_ = 0;
  volatile std::sig_atomic_t has_ended_ = 0;
};

}  // namespace lockstep
