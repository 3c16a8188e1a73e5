// SPDX-License-Identifier: Apache-2.0
#pragma once

/// A StoreWatch finds the instructions that write to ranges of memory. It write-protects their pages, and single-steps
/// each instruction that faults. It needs no privileges and no instrumented code. It works only on x86-64.
///
/// A process can have one active watch, which replaces the handlers of SIGTRAP and of faults. The StoreWatch must not
/// share a page with a watched range, and only one thread at a time may write to those pages.

#include <array>
#include <atomic>
#include <csignal>
#include <cstddef>
#include <functional>
#include <optional>
#include <span>
#include <vector>

#include "runtime/crash/backtrace.hpp"
#include "runtime/crash/symbolizer.hpp"
#include "runtime/executor/diagnostics/observers.hpp"
#include "runtime/executor/host_handle.hpp"

namespace lockstep {

// These three functions take the ucontext_t of a signal.
void set_single_step(void* context, bool enabled);
[[nodiscard]] const std::uint8_t* instruction_of(const void* context);
/// Returns true if the next instruction may block SIGTRAP. A further step would then kill the process.
[[nodiscard]] bool is_at_signal_mask_change(const void* context);

/// A call of invoke() has frames of the ActorHost above it. Set `crosses_host` to search past those.
[[nodiscard]] std::optional<SourceFrame> innermost_user_frame(std::span<const std::uintptr_t> stack, bool crosses_host,
                                                              Symbolizer& symbolizer);

class StoreWatch {
 public:
#ifdef __x86_64__
  static constexpr bool is_supported = true;
#else
  static constexpr bool is_supported = false;
#endif
  static constexpr std::size_t max_ranges = 8;
  static constexpr std::size_t movable_ranges = 2;

  /// Adds a range of writable memory, which may be empty. Call before start().
  void add(std::span<const std::byte> range) { ranges_.at(count_++).bytes = range; }
  /// Changes the memory of a range, and keeps the writes found so far. The movable ranges have the indexes from
  /// max_ranges on.
  void move(std::size_t index, std::span<const std::byte> range);
  /// Does nothing while another thread's watch is active.
  void start();
  /// Single-steps this thread until its handler traps or refuses, for at most a million instructions. Call after
  /// start().
  void step_to_failure();
  void stop();

  [[nodiscard]] std::size_t hits(std::size_t index) const { return ranges_.at(index).hits; }
  /// Returns the call stack of the failure that step_to_failure() has found. It is empty if there was none.
  [[nodiscard]] const Backtrace& failure() const { return failure_; }

  /// Returns the distinct positions in user code that most recently wrote to range `index`, oldest first. A write
  /// inside a library is attributed to the line that called the library.
  [[nodiscard]] std::vector<SourceFrame> stores(std::size_t index, Symbolizer& symbolizer) const;

 private:
  struct Range {
    std::span<const std::byte> bytes;
    std::uint64_t hash = 0;  ///< Hash of `bytes` before the current instruction ran.
    std::size_t hits = 0;
    std::array<Backtrace, 8> stacks;  ///< Ring buffer with the call stacks of the latest writes.
  };

  static void on_fault(int signal, siginfo_t* info, void* context);
  static void on_step(int signal, siginfo_t* info, void* context);
  void protect(int protection) const;
  void finish_store();
  void check_for_failure(const void* context);

  static constexpr std::array fault_signals{SIGSEGV, SIGILL, SIGFPE};

  std::array<Range, max_ranges + movable_ranges> ranges_;
  std::size_t count_ = 0;
  const std::byte* target_ = nullptr;  // The address that the current instruction writes.
  Backtrace stack_;
  std::atomic<std::uint32_t> steps_left_ = 0;  // Sequentially consistent. Shared only with the signal handlers.
  int exceptions_ = 0;                         // std::uncaught_exceptions() after the previous step.
  Backtrace last_throw_;
  Backtrace failure_;
  std::array<struct sigaction, fault_signals.size()> previous_faults_ = {};
  struct sigaction previous_step_ = {};
};

/// Maps an arena's whole capacity, and returns that memory. The arena then shares no page with other data, and blocks
/// that a handler has yet to allocate have an address that can be watched. Call only between the arena's steps.
[[nodiscard]] std::span<const std::byte> watchable_memory(Arena& arena);

/// While a StoreFinder observes a host, it finds the source lines at which chosen invocations write chosen bytes,
/// produce an effect, invoke a handler or fail.
class StoreFinder final : InvocationObserver {
 public:
  enum class Place {
    arena,
    effect,   ///< The offset is in the effects of `handler`. If that handler refuses, its refusal is found instead.
    invoke,   ///< The offset is the number of earlier calls of invoke() in `handler`.
    failure,  ///< The trap or refusal of the transaction.
  };
  struct Range {
    std::uint64_t offset = 0;
    std::uint64_t bytes = 0;
    std::vector<SourceFrame>* stores = nullptr;  ///< Receives the source lines, oldest first.
    Place place = Place::arena;                  ///< Only `arena` may occur in several ranges.
    InvocationId handler = {};
  };
  /// Called before the first handler of each actor in a transaction, unless one is being watched already. Returns the
  /// ranges to watch until the transaction ends. Ranges in the arena must be among the first StoreWatch::max_ranges.
  using Choose = std::function<std::vector<Range>(const Invocation&)>;

  StoreFinder(HostHandle host, Choose choose);
  ~StoreFinder() { host_.observe_invocations(nullptr); }
  StoreFinder(const StoreFinder&) = delete;
  StoreFinder& operator=(const StoreFinder&) = delete;

  /// Returns the handler that last wrote to the first range. The ID is invalid if none did.
  [[nodiscard]] const InvocationId& last_writer() const { return last_writer_; }

 private:
  struct Running {
    InvocationId id;
    std::uint64_t invokes = 0;
  };
  static constexpr std::size_t effect_range = StoreWatch::max_ranges;
  static constexpr std::size_t refusal_range = effect_range + 1;

  void before(const Invocation& invocation) override;
  void after(TrapKind trap, std::span<const std::byte> effects) override;
  void start_watch(const Invocation& invocation);
  void note_writer();
  [[nodiscard]] const Range* range_of_running(Place place) const;
  [[nodiscard]] std::vector<SourceFrame> lines_of(std::size_t index);

  HostHandle host_;
  Choose choose_;
  std::vector<Running> running_;             // The outermost handler comes first.
  std::optional<std::size_t> found_effect_;  // effect_range or refusal_range.
  std::vector<std::uintptr_t> invoke_stack_;
  std::size_t first_range_hits_ = 0;
  InvocationId last_writer_;
  std::vector<Range> ranges_;
  std::optional<StoreWatch> watch_;
  std::optional<Symbolizer> symbolizer_;
};

}  // namespace lockstep
