// SPDX-License-Identifier: Apache-2.0
#pragma once

/// The call stack of a thread that a signal interrupted. Not thread-safe.

#include <ucontext.h>

#include <array>
#include <cstddef>
#include <cstdint>
#include <string>
#include <string_view>
#include <vector>

namespace lockstep {

/// Returns true if `address` is in the code of this program, not counting shared libraries.
[[nodiscard]] bool is_in_executable(std::uintptr_t address);

class Backtrace {
 public:
  /// Loads the unwinder and locates the memory allocator. Call once, before any signal handler uses this class.
  static void prepare();

  /// Records the frames of the code that the running signal handler interrupted. Does not allocate. A corrupt stack
  /// can raise SIGSEGV here; the frames recorded until then remain valid.
  void capture();
  /// If capture() found no caller, captures the stack again, starting at the return address on top of the stack. This
  /// is needed if the interrupted address has no unwind information, as in a linker stub or after a call through an
  /// invalid pointer. Modifies `registers`, the ucontext_t of the signal.
  void retry_from_caller(ucontext_t& registers);

  /// Returns true if the thread was inside malloc(), free() or a related function, and so may hold their locks.
  [[nodiscard]] bool is_in_allocator() const { return allocator_depth() != 0; }
  /// Returns true if the thread was inside the allocator or a shared library.
  [[nodiscard]] bool is_in_library() const { return library_depth() != 0; }
  /// Postpones a failure until the interrupted library call, such as malloc(), has finished. Zeroes the call's return
  /// address, so that it raises SIGSEGV when it returns. Returns false if that is not possible. For x86-64 only.
  bool fault_on_return() const;

  /// Returns the result of SourceFinder::find(). Allocates memory and reads files.
  [[nodiscard]] std::string source() const;
  /// Returns the end of a message: the source_suffix(), and then the frames, each on a new line. A frame has the
  /// function, and the source position if there is debug information. Allocates memory and reads files.
  [[nodiscard]] std::string text(std::string_view source) const;
  [[nodiscard]] std::string text() const { return text(source()); }
  /// Returns one code address per frame, innermost first. Each address lies within the instruction that the frame was
  /// executing.
  [[nodiscard]] std::vector<std::uintptr_t> addresses() const;
  /// Like addresses(), but omits shared libraries.
  [[nodiscard]] std::vector<std::uintptr_t> program_addresses() const;
  /// Writes the frames to stderr as addresses, without allocating.
  void print_addresses() const;

 private:
  struct Frame {
    std::uintptr_t address = 0;   ///< The interrupted instruction in frame 0; a return address in the others.
    std::uintptr_t function = 0;  ///< Entry point of the function.
    std::uintptr_t stack = 0;     ///< Stack pointer.
  };

  /// These functions count the innermost frames that are inside the allocator, or inside any library call.
  [[nodiscard]] std::size_t allocator_depth() const;
  [[nodiscard]] std::size_t library_depth() const;

  std::array<Frame, 32> frames_{};
  std::size_t count_ = 0;
};

}  // namespace lockstep
