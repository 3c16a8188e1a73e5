// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Lets a thread handle its own stack overflow. Provides a separate stack for signal handlers, and makes the last 64
/// KiB of the thread's stack (the reserve) inaccessible. If the stack overflows inside malloc(), open_reserve() gives
/// that call enough stack to return.
///
/// Construct, use and destroy the object on one thread.

#include <csignal>
#include <cstddef>
#include <memory>

namespace lockstep {

class SignalStack {
 public:
  SignalStack();
  ~SignalStack();
  SignalStack(const SignalStack&) = delete;
  SignalStack& operator=(const SignalStack&) = delete;

  /// Returns true if a fault at `address` indicates a stack overflow. This function and the next two are signal-safe.
  [[nodiscard]] bool is_overflow(const void* address) const;
  /// Makes the reserved last 64 KiB of the stack usable, so that a function that overflowed the stack can return.
  /// Returns false if no reserve is available, as on the main thread.
  bool open_reserve();
  void close_reserve();

 private:
  static constexpr std::size_t handler_stack_bytes = 1U << 20U;  // libdw needs a large stack.
  static constexpr std::size_t reserve_bytes = 64U << 10U;

  std::unique_ptr<std::byte[]> handler_stack_;
  stack_t previous_{};
  void* reserve_ = nullptr;
  bool is_closed_ = false;
};

}  // namespace lockstep
