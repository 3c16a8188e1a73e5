// SPDX-License-Identifier: Apache-2.0
#pragma once

/// A StoreWatch finds the instructions that write to ranges of memory. It write-protects their pages, and single-steps
/// each instruction that faults. It needs no privileges and no instrumented code. It works only on x86-64.
///
/// A process can have one active watch, which replaces the handlers of SIGSEGV and SIGTRAP. The StoreWatch must not
/// share a page with a watched range, and only one thread at a time may write to those pages.

#include <array>
#include <csignal>
#include <cstddef>
#include <functional>
#include <optional>
#include <span>
#include <vector>

#include "runtime/crash/backtrace.hpp"
#include "runtime/crash/symbolizer.hpp"
#include "runtime/executor/actor_host.hpp"

namespace lockstep {

class StoreWatch {
 public:
#ifdef __x86_64__
  static constexpr bool is_supported = true;
#else
  static constexpr bool is_supported = false;
#endif
  static constexpr std::size_t max_ranges = 8;

  /// Adds a range of writable memory, which may be empty. Call before start().
  void add(std::span<const std::byte> range) { ranges_.at(count_++).bytes = range; }
  /// Does nothing while another thread's watch is active.
  void start();
  void stop();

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

  std::array<Range, max_ranges> ranges_;
  std::size_t count_ = 0;
  const std::byte* target_ = nullptr;  // The address that the current instruction writes.
  Backtrace stack_;
  struct sigaction previous_fault_ = {};
  struct sigaction previous_step_ = {};
};

/// Maps an arena's whole capacity, and returns that memory. The arena then shares no page with other data, and blocks
/// that a handler has yet to allocate have an address that can be watched. Call only between the arena's steps.
[[nodiscard]] std::span<const std::byte> watchable_memory(Arena& arena);

/// While a StoreFinder observes a host, it finds the source lines at which chosen invocations write chosen bytes.
class StoreFinder final : InvocationObserver {
 public:
  struct Range {
    std::uint64_t offset = 0;
    std::uint64_t bytes = 0;
    bool is_output = false;                      ///< The offset is in the handler's effects, and not in its arena.
    std::vector<SourceFrame>* stores = nullptr;  ///< Receives the result of StoreWatch::stores().
  };
  /// Called before the first handler of each actor in a transaction, unless one is being watched already. Returns the
  /// ranges to watch until the transaction ends. All after the first StoreWatch::max_ranges are ignored.
  using Choose = std::function<std::vector<Range>(const Invocation&)>;

  StoreFinder(ActorHost& host, Choose choose);
  ~StoreFinder() { host_.observe_invocations(nullptr); }
  StoreFinder(const StoreFinder&) = delete;
  StoreFinder& operator=(const StoreFinder&) = delete;

 private:
  void before(const Invocation& invocation) override;
  void after(TrapKind, std::span<const std::byte>) override;

  ActorHost& host_;
  Choose choose_;
  std::uint32_t depth_ = 0;
  std::vector<Range> ranges_;
  std::optional<StoreWatch> watch_;
  std::optional<Symbolizer> symbolizer_;
};

}  // namespace lockstep
