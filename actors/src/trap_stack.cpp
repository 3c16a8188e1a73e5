// SPDX-License-Identifier: Apache-2.0
#include "actors/src/trap_stack.hpp"

#include <ucontext.h>
#include <unwind.h>

#include <atomic>
#include <cstring>
#include <exception>

#include "actors/src/trap_landing.hpp"

// `replay gdb` sets breakpoints in these functions. Their different bodies keep a linker from merging them.
extern "C" {
[[gnu::noinline, gnu::used]] void lockstep_gdb_trap() noexcept {
  asm volatile("nop\n\tnop");
}
[[gnu::noinline, gnu::used]] void lockstep_gdb_throw() noexcept {
  asm volatile("nop\n\tnop\n\tnop");
}
}

namespace lockstep {
namespace {

/// An unwound stack, and the places at which its code addresses were stored. A later stack is the same if it starts at
/// the same address and has the same values in those places, because a code address determines the size of its frame.
class UnwoundStack {
 public:
  /// Returns true if the calling thread's stack, which starts at `start`, is this one.
  [[gnu::no_sanitize_address]] [[nodiscard]] bool is_current(const void* start) const {
    if (start != start_) return false;
    for (std::size_t i = 0; i != word_count_; ++i)
      if (*words_[i].place != words_[i].value) return false;
    return true;
  }

  /// Replaces this stack by that of the function whose frame is at `start`.
  void unwind(const void* start) {
    // A query's timeout or a corrupt stack can end this function at any point.
    start_ = nullptr;
    std::atomic_signal_fence(std::memory_order_seq_cst);

    Walk walk{*this, reinterpret_cast<std::uintptr_t>(start)};
    frame_count_ = 0;
    word_count_ = 0;
    _Unwind_Backtrace(visit, &walk);

    std::atomic_signal_fence(std::memory_order_seq_cst);
    if (walk.is_recognisable) start_ = start;
  }

  [[nodiscard]] std::span<const std::uintptr_t> addresses() const { return {addresses_.data(), frame_count_}; }

 private:
  struct Word {
    const std::uintptr_t* place = nullptr;
    std::uintptr_t value = 0;
  };
  struct Walk {
    UnwoundStack& stack;
    std::uintptr_t start;
    std::uintptr_t callee_stack = 0;  ///< The stack pointer of the previous frame.
    bool is_recognisable = true;
  };

  static _Unwind_Reason_Code visit(_Unwind_Context* context, void* argument) {
    Walk& walk = *static_cast<Walk*>(argument);
    UnwoundStack& self = walk.stack;
    int is_interrupted = 0;
    const std::uintptr_t address = _Unwind_GetIPInfo(context, &is_interrupted);
    const std::uintptr_t stack = _Unwind_GetCFA(context);
    if (self.frame_count_ == 0 && stack <= walk.start) return _URC_NO_REASON;  // A frame of this file.
    if (address == 0 || self.frame_count_ == CallStack::max_frames) return _URC_END_OF_STACK;

    // A return address follows the call instruction, and so may belong to the next source line.
    self.addresses_[self.frame_count_] = is_interrupted != 0 ? address : address - 1;
    ++self.frame_count_;
    if (!self.add_words(address, stack, is_interrupted != 0 ? walk.callee_stack : 0)) walk.is_recognisable = false;
    walk.callee_stack = stack;
    return _URC_NO_REASON;
  }

  /// Adds the words that identify a frame. `signal_context` is 0 unless a signal has interrupted that frame. Returns
  /// false if their places are unknown.
  bool add_words([[maybe_unused]] std::uintptr_t address, [[maybe_unused]] std::uintptr_t stack,
                 [[maybe_unused]] std::uintptr_t signal_context) {
#ifdef __x86_64__
    if (signal_context == 0) return add_word(stack - sizeof address, address);

    const std::uintptr_t registers = signal_context + offsetof(ucontext_t, uc_mcontext.gregs);
    return add_word(registers + REG_RIP * sizeof(greg_t), address) &&
           add_word(registers + REG_RSP * sizeof(greg_t), stack);
#else
    return false;
#endif
  }

  [[gnu::no_sanitize_address]] bool add_word(std::uintptr_t address, std::uintptr_t value) {
    const auto* const place = reinterpret_cast<const std::uintptr_t*>(address);
    if (word_count_ == words_.size() || *place != value) return false;

    words_[word_count_] = {place, value};
    ++word_count_;
    return true;
  }

  const void* start_ = nullptr;  // Null if is_current() cannot recognise this stack.
  std::size_t frame_count_ = 0;
  std::size_t word_count_ = 0;
  std::array<std::uintptr_t, CallStack::max_frames> addresses_{};
  std::array<Word, CallStack::max_frames + 1> words_{};
};

struct ThrowStack {
  const void* exception = nullptr;
  CallStack stack;
};

/// The records of one thread. A new entry of an array replaces the oldest one.
struct StackRecords {
  std::array<UnwoundStack, 16> recent;
  std::size_t unwinds = 0;
  std::array<ThrowStack, 8> thrown;
  std::size_t throws = 0;
  CallStack trap;
  std::uint64_t trap_number = 0;
};
constinit thread_local StackRecords stack_records;

/// Returns the stack of the caller.
[[gnu::noinline]] std::span<const std::uintptr_t> current_stack() {
  const void* const start = __builtin_frame_address(0);
  for (const UnwoundStack& known : stack_records.recent)
    if (known.is_current(start)) return known.addresses();

  UnwoundStack& oldest = stack_records.recent[stack_records.unwinds % stack_records.recent.size()];
  ++stack_records.unwinds;
  oldest.unwind(start);
  return oldest.addresses();
}

std::uint64_t store_trap_stack(std::span<const std::uintptr_t> addresses) {
  ++stack_records.trap_number;
  stack_records.trap.assign(addresses);
  return stack_records.trap_number;
}

ThrowStack* find_throw_stack(const void* exception) {
  const auto found = std::ranges::find(stack_records.thrown, exception, &ThrowStack::exception);
  return found != stack_records.thrown.end() ? &*found : nullptr;
}

}  // namespace

std::uint64_t detail::capture_trap_stack() noexcept {
  if (TrapLanding::current == nullptr) return 0;
  if (pending_trap() == TrapKind::exception) return adopt_throw_stack();

  lockstep_gdb_trap();
  return store_trap_stack(current_stack());
}

void capture_throw_stack(const void* exception) noexcept {
  // An earlier exception may have had the same address.
  ThrowStack* record = find_throw_stack(exception);
  if (TrapLanding::current == nullptr || detail::pending_trap() != TrapKind::none) {
    if (record != nullptr) record->exception = nullptr;
    return;
  }

  if (record == nullptr) {
    record = &stack_records.thrown[stack_records.throws % stack_records.thrown.size()];
    ++stack_records.throws;
  }
  lockstep_gdb_throw();
  record->exception = exception;
  record->stack.assign(current_stack());
}

std::uint64_t adopt_throw_stack() noexcept {
  // An exception_ptr of the Itanium C++ ABI holds only the address of the exception object.
  const std::exception_ptr handled = std::current_exception();
  const void* exception = nullptr;
  static_assert(sizeof handled == sizeof exception);
  std::memcpy(&exception, static_cast<const void*>(&handled), sizeof exception);

  const ThrowStack* const record = exception != nullptr ? find_throw_stack(exception) : nullptr;
  return record != nullptr ? store_trap_stack(record->stack.addresses()) : 0;
}

std::span<const std::uintptr_t> stack_of(const TrapError& trap) {
  if (trap.stack_number == 0 || trap.stack_number != stack_records.trap_number) return {};
  return stack_records.trap.addresses();
}

}  // namespace lockstep
