// SPDX-License-Identifier: Apache-2.0
#include "bench/replay/checkpoint_cost.hpp"

#include <fmt/format.h>

#include <array>
#include <cstdint>
#include <cstring>
#include <memory>
#include <vector>

#include "base/clock.hpp"
#include "bench/actors/in_process.hpp"
#include "bench/support/fatal.hpp"
#include "bench/support/rounds.hpp"
#include "runtime/memory/shard_memory.hpp"

namespace lockstep::bench {
namespace {

constexpr std::array<std::uint64_t, 4> state_mib{1, 16, 64, 256};
constexpr std::array<std::uint64_t, 4> dirty_per_mille{1, 10, 100, 1000};

/// Actor memory in which every page has been written, split into arenas of at most 16 MiB.
class State {
 public:
  explicit State(std::uint64_t mib) {
    const std::uint64_t arena_mib = std::min<std::uint64_t>(mib, 16);
    for (std::uint64_t i = 0; i < mib / arena_mib; ++i) {
      const std::uint32_t index = memory_.create({1, 0, i}, (arena_mib + 1) << 20U, root_bytes);
      const auto bytes = static_cast<std::uint32_t>(arena_mib << 20U);
      begin_step(index);
      blocks_.push_back({index, arena_.allocate(bytes)});
      arena_.commit();
      for (std::uint32_t at = 0; at < bytes; at += page_bytes) store(blocks_.back(), at);
    }
    pages_ = mib << 20U >> 12U;
    digest_ = memory_.digest();
  }

  /// Writes one word in each of `count` evenly spaced pages and hashes the state. Returns the nanoseconds for both
  /// steps. The writes are timed too, because a commit does most of the hashing.
  double checkpoint(std::uint64_t count) {
    const std::uint64_t pages_of_block = pages_ / blocks_.size();
    const std::int64_t started_ns = clock_.steady_ns();
    for (std::uint64_t i = 0; i < count; ++i) {
      const std::uint64_t page = i * pages_ / count;
      store(blocks_[page / pages_of_block], static_cast<std::uint32_t>(page % pages_of_block * page_bytes));
    }
    const Digest digest = memory_.digest();
    const std::int64_t took_ns = clock_.steady_ns() - started_ns;
    if (digest == digest_) fatal("the state changed but its digest did not");
    digest_ = digest;
    return static_cast<double>(took_ns);
  }

  [[nodiscard]] std::uint64_t pages() const { return pages_; }

 private:
  static constexpr std::uint32_t root_bytes = 16;
  struct Block {
    std::uint32_t arena;
    Link link;
  };

  void begin_step(std::uint32_t index) {
    memory_.open(index, root_bytes);
    memory_.attach(arena_, index);
    if (!arena_.begin_step(root_bytes)) fatal("the undo log is too small for the actor struct");
  }

  /// Writes one word and commits, as a handler would.
  void store(const Block& block, std::uint32_t at) {
    begin_step(block.arena);
    std::byte* const word = arena_.at(block.link) + at;
    ++stored_;
    arena_.before_write(word, sizeof stored_);
    std::memcpy(word, &stored_, sizeof stored_);
    arena_.commit();
  }

  SystemClock clock_;
  Arena arena_{1U << 16U};
  ShardMemory memory_{UINT64_MAX, test_hash_secret};
  std::vector<Block> blocks_;
  std::uint64_t pages_ = 0;
  std::uint64_t stored_ = 0;
  Digest digest_;
};

struct Shape {
  std::uint64_t mib;
  std::uint64_t dirty_pages;
};

void measure_states(double seconds, Results& results) {
  std::vector<Shape> shapes;
  std::vector<Case> cases;
  for (const std::uint64_t mib : state_mib) {
    const auto state = std::make_shared<State>(mib);
    for (const std::uint64_t per_mille : dirty_per_mille) {
      const std::uint64_t dirty = std::max<std::uint64_t>(1, state->pages() * per_mille / 1000);
      shapes.push_back({mib, dirty});
      cases.push_back({fmt::format("{} MiB, {} % dirty", mib, static_cast<double>(per_mille) / 10),
                       [state, dirty] { return Sample{state->checkpoint(dirty) / 1000, false}; }});
    }
  }
  const Series series = run_plain_rounds(cases, seconds);
  for (std::size_t i = 0; i < shapes.size(); ++i) {
    results.add({"checkpoint time, one shard, one thread", fmt::format("{} MiB", shapes[i].mib), "dirty pages",
                 static_cast<double>(shapes[i].dirty_pages)},
                "us", series.outcomes[i].in(Regime::one_cpu), Better::lower);
  }
}

/// Compares the cost per message with and without checkpoints (periodic state hashes).
void measure_share(double seconds, Results& results) {
  constexpr double goal_percent = 2;
  struct Load {
    const char* name;
    std::uint64_t accounts;
    std::uint32_t interval;
  };
  constexpr std::array loads{Load{"1,000 accounts, checkpoint every 1,024 messages", 1'000, 1024},
                             Load{"1,000 accounts, no checkpoints", 1'000, 1U << 30U},
                             Load{"1,000,000 accounts, checkpoint every 65,536 messages", 1'000'000, 65'536},
                             Load{"1,000,000 accounts, no checkpoints", 1'000'000, 1U << 30U}};
  std::vector<std::unique_ptr<InProcess>> nodes;
  std::vector<Case> cases;
  for (const Load& load : loads) {
    nodes.push_back(std::make_unique<InProcess>(load.accounts, load.interval, 0));
    cases.push_back({load.name, [node = nodes.back().get()] { return Sample{node->sample(), false}; }});
  }
  const Series series = run_plain_rounds(cases, seconds);
  results.add_series("cost per bank message, single-threaded", "ns", series, Better::lower);
  for (std::size_t i = 0; i < loads.size(); i += 2) {
    const auto with = series.outcomes[i].median(Regime::one_cpu);
    const auto without = series.outcomes[i + 1].median(Regime::one_cpu);
    if (!with || !without) continue;
    const double percent = 100 * (*with - *without) / *with;
    fmt::print("{}: state hashing takes {:.1f} % of the time per message", loads[i].name, percent);
    if (i == 0)
      fmt::print(", goal at most {} %: {}", goal_percent, percent <= goal_percent ? "reached" : "NOT reached");
    fmt::print("\n");
  }
}

}  // namespace

void measure_checkpoints(double seconds, Results& results) {
  measure_states(seconds / 2, results);
  measure_share(seconds / 2, results);
}

}  // namespace lockstep::bench
