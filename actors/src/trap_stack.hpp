// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Records the call stack at which a trap begins, so that another thread or a tool can find its source line. The stack
/// of an exception is recorded when it is thrown, before it is known whether the handler catches it.
///
/// Each thread has its own records, and makes them only while it has a TrapLanding. Recording does not allocate. A
/// recently seen stack is recognised without unwinding, so a repeated trap is cheap.

#include <algorithm>
#include <array>
#include <cstddef>
#include <cstdint>
#include <span>

#include "lockstep/trap.hpp"

namespace lockstep {

/// The innermost frames of a stack. Each address lies within the instruction that its frame was executing.
class CallStack {
 public:
  static constexpr std::size_t max_frames = 64;

  [[nodiscard]] std::span<const std::uintptr_t> addresses() const { return {addresses_.data(), count_}; }
  void assign(std::span<const std::uintptr_t> addresses) {
    count_ = std::min(addresses.size(), max_frames);
    std::copy_n(addresses.begin(), count_, addresses_.begin());
  }

 private:
  std::array<std::uintptr_t, max_frames> addresses_{};
  std::size_t count_ = 0;
};

/// Records the call stack for the exception object at `exception`, which is about to be thrown.
void capture_throw_stack(const void* exception) noexcept;

/// Makes the stack of the exception that is being handled that of the pending trap, and returns its number. Returns 0
/// if that stack is unknown.
[[nodiscard]] std::uint64_t adopt_throw_stack() noexcept;

/// Returns the stack of `trap`, or nothing if it is unknown. The result is valid until this thread's next trap.
[[nodiscard]] std::span<const std::uintptr_t> stack_of(const TrapError& trap);

}  // namespace lockstep
