// SPDX-License-Identifier: Apache-2.0
// Compares TickArena, lockstep's bump allocator, with a plain pointer increment, std::pmr, glibc malloc, jemalloc and
// mimalloc. Each cycle (tick) allocates 64-byte blocks, writes to each and frees them all. Times are per block.

#include <fmt/format.h>

#include <array>
#include <chrono>
#include <cstdint>
#include <cstdio>
#include <cstdlib>
#include <memory>
#include <memory_resource>
#include <set>
#include <vector>

#include "bench/arena/peer_allocators.hpp"
#include "bench/support/cpu.hpp"
#include "bench/support/machine.hpp"
#include "bench/support/results.hpp"
#include "bench/support/rounds.hpp"
#include "runtime/memory/tick_arena.hpp"

namespace lockstep::bench {
namespace {

constexpr std::uint32_t block_bytes = 64;
constexpr std::uint32_t blocks_per_sample = 1U << 20;

/// Prefaulted memory for all blocks that are allocated at the same time.
class Buffer {
 public:
  explicit Buffer(std::uint32_t blocks) : blocks_(blocks) {}
  [[nodiscard]] std::span<std::byte> span() { return {blocks_.front().bytes, blocks_.size() * block_bytes}; }

 private:
  struct alignas(64) Block {
    std::byte bytes[block_bytes];
  };
  std::vector<Block> blocks_;
};

// In each allocator below, take() returns a block and end_tick() frees all blocks.

/// The fastest possible allocator, used as a baseline: increments a pointer without a bounds check.
class BareStore {
 public:
  explicit BareStore(std::uint32_t blocks) : buffer_(blocks), next_(buffer_.span().data()) {}
  void* take() {
    void* const block = next_;
    next_ += block_bytes;
    return block;
  }
  void end_tick() { next_ = buffer_.span().data(); }

 private:
  Buffer buffer_;
  std::byte* next_;
};

class Tick {
 public:
  explicit Tick(std::uint32_t blocks) : buffer_(blocks), arena_(buffer_.span()) {}
  void* take() { return arena_.allocate_bytes(block_bytes); }
  void end_tick() { arena_.purge(); }

 private:
  Buffer buffer_;
  TickArena arena_;
};

/// Allocates from a fixed buffer with std::pmr. Calls use the concrete type, so the compiler can devirtualize them.
class Monotonic {
 public:
  explicit Monotonic(std::uint32_t blocks)
      : buffer_(blocks), resource_(buffer_.span().data(), buffer_.span().size(), std::pmr::null_memory_resource()) {}
  void* take() { return resource_.allocate(block_bytes, 16); }
  void end_tick() { resource_.release(); }

 protected:
  Buffer buffer_;
  std::pmr::monotonic_buffer_resource resource_;
};

/// Like Monotonic, but allocates through a virtual call, as std::pmr containers do.
class VirtualMonotonic : public Monotonic {
 public:
  explicit VirtualMonotonic(std::uint32_t blocks) : Monotonic(blocks), hidden_(&resource_) {
    asm volatile("" : "+r"(hidden_));
  }
  void* take() { return hidden_->allocate(block_bytes, 16); }

 private:
  std::pmr::memory_resource* hidden_;
};

/// A general-purpose allocator, which frees blocks one by one.
class Heap {
 public:
  Heap(std::uint32_t blocks, const HeapFunctions& functions) : functions_(functions), taken_(blocks) {}
  void* take() { return taken_[count_++] = functions_.allocate(block_bytes); }
  void end_tick() {
    for (std::size_t i = 0; i < count_; ++i) functions_.free(taken_[i]);
    count_ = 0;
  }

 private:
  HeapFunctions functions_;
  std::vector<void*> taken_;
  std::size_t count_ = 0;
};

/// Writes to a block. The store is volatile, so the compiler cannot remove it.
void store(void* block, std::uint64_t value) {
  *static_cast<volatile std::uint64_t*>(block) = value;
}

/// Verifies the allocator: exits if it returns overlapping blocks or a block loses its contents.
template <class Source>
void check(Source& source, std::uint32_t blocks_per_tick) {
  std::vector<std::uint64_t*> taken;
  for (std::uint32_t i = 0; i < blocks_per_tick; ++i) {
    taken.push_back(static_cast<std::uint64_t*>(source.take()));
    if (taken.back() == nullptr) break;
    store(taken.back(), i);
  }
  std::uint64_t sum = 0;
  for (const std::uint64_t* block : taken) sum += block == nullptr ? 0 : *block;
  source.end_tick();
  if (sum == std::uint64_t{blocks_per_tick} * (blocks_per_tick - 1) / 2 &&
      std::set(taken.begin(), taken.end()).size() == blocks_per_tick) {
    return;
  }
  std::fprintf(stderr, "bench_arena: an allocator returned a duplicate or null block\n");
  std::exit(1);
}

/// Runs the timed allocation loop. Not inlined, so that the calling code cannot affect how the loop is compiled.
template <class Source>
[[gnu::noinline]] void run_ticks(Source& source, std::uint32_t blocks_per_tick) {
  for (std::uint32_t taken = 0; taken < blocks_per_sample; taken += blocks_per_tick) {
    for (std::uint32_t i = 0; i < blocks_per_tick; ++i) store(source.take(), i);
    source.end_tick();
  }
}

template <class Source, class... Args>
Case arena_case(std::string name, std::uint32_t blocks_per_tick, const Args&... args) {
  auto source = std::make_shared<Source>(blocks_per_tick, args...);
  check(*source, blocks_per_tick);
  return {std::move(name), [source, blocks_per_tick] {
            const long switches = involuntary_switches();
            const auto start = std::chrono::steady_clock::now();
            run_ticks(*source, blocks_per_tick);
            const std::chrono::duration<double, std::nano> took = std::chrono::steady_clock::now() - start;
            return Sample{took.count() / blocks_per_sample, involuntary_switches() != switches};
          }};
}

std::vector<Case> cases(std::uint32_t blocks_per_tick) {
  std::vector<Case> all;
  all.push_back(arena_case<BareStore>("bare store", blocks_per_tick));
  all.push_back(arena_case<Tick>("lockstep tick arena", blocks_per_tick));
  all.push_back(arena_case<Monotonic>("std::pmr monotonic, devirtualised", blocks_per_tick));
  all.push_back(arena_case<VirtualMonotonic>("std::pmr monotonic, virtual", blocks_per_tick));
  all.push_back(arena_case<Heap>("glibc malloc and free", blocks_per_tick, glibc_malloc()));
  all.push_back(arena_case<Heap>("jemalloc", blocks_per_tick, jemalloc()));
  all.push_back(arena_case<Heap>("mimalloc", blocks_per_tick, mimalloc()));
  return all;
}

std::string check_goal(const Series& series) {
  constexpr double goal = 1.6;
  const auto ours = series.of("lockstep tick arena").median(Regime::one_cpu);
  const auto floor = series.of("bare store").median(Regime::one_cpu);
  if (!ours || !floor) return "too few samples to check the performance goal\n";
  const double ratio = *ours / *floor;
  return fmt::format("tick arena time: {:.2f}x that of a pointer increment, goal at most {:.1f}x: {}\n", ratio, goal,
                     ratio <= goal ? "reached" : "NOT reached");
}

int run(const Options& options) {
  fmt::print("{}", describe_machine());
  if (!allowed_cpus().empty()) pin_to_cpu(allowed_cpus().front());
  Results results(options.out);
  constexpr std::array ticks{64U, 512U, 4096U};
  for (const std::uint32_t blocks_per_tick : ticks) {
    const std::vector<Case> all = cases(blocks_per_tick);
    const Series series = run_plain_rounds(all, options.seconds / ticks.size());
    fmt::print("{} blocks per tick: {}", blocks_per_tick, check_goal(series));
    for (const Outcome& outcome : series.outcomes) {
      results.add({fmt::format("allocating and freeing {} B", block_bytes), outcome.name, "blocks per tick",
                   static_cast<double>(blocks_per_tick)},
                  "ns", outcome.in(Regime::one_cpu), Better::lower, static_cast<std::size_t>(outcome.dropped));
    }
  }
  return 0;
}

}  // namespace
}  // namespace lockstep::bench

int main(int argc, char** argv) {
  return lockstep::bench::run(
      lockstep::bench::parse_options(argc, argv,
                                     "Compares the tick arena with a bare store, std::pmr::monotonic_buffer_resource, "
                                     "glibc malloc, jemalloc and mimalloc.",
                                     12));
}
