// SPDX-License-Identifier: Apache-2.0
// Compares ByteRing with other queues for throughput and round-trip time, and measures the effect of each optimization.
// Items are 8 or 64 bytes. They become visible to the consumer one by one, at intervals ("lazy") or in batches.
// Each queue has room for at least 4,096 items.

#include <fmt/format.h>

#include <algorithm>
#include <functional>
#include <memory>
#include <vector>

#include "base/cpu.hpp"
#include "bench/ring/goals.hpp"
#include "bench/ring/items.hpp"
#include "bench/ring/queues.hpp"
#include "bench/support/cpu.hpp"
#include "bench/support/machine.hpp"
#include "bench/support/options.hpp"
#include "bench/support/results.hpp"
#include "bench/support/rounds.hpp"

namespace lockstep::bench {
namespace {

// Shorter than a scheduler time slice, so that some samples avoid preemption on a busy machine.
constexpr double sample_seconds = 0.002;
constexpr std::uint64_t round_trips_per_sample = 3'000;

/// Adapts the item count so that a sample takes about `sample_seconds`.
class SampleSize {
 public:
  [[nodiscard]] std::uint64_t items() const { return items_; }
  void adapt(double seconds) {
    const double factor = std::clamp(sample_seconds / seconds, 0.25, 4.0);
    items_ = std::max<std::uint64_t>(10'000, static_cast<std::uint64_t>(static_cast<double>(items_) * factor));
  }

 private:
  std::uint64_t items_ = 100'000;
};

/// Returns a benchmark case that measures throughput in millions of items per second.
template <class Queue, class Produce, class Consume>
Case throughput_case(std::string name, Produce produce, Consume consume) {
  return {std::move(name), [queue = std::make_shared<Queue>(), size = SampleSize(), produce, consume]() mutable {
            const std::uint64_t items = size.items();
            const PairTiming timing = run_pair([&] { produce(*queue, items); }, [&] { consume(*queue, items); });
            size.adapt(timing.seconds);
            return Sample{static_cast<double>(items) / timing.seconds / 1e6, timing.preempted};
          }};
}

template <class Item, class Queue>
Case single_case(std::string name) {
  const auto produce = [](Queue& queue, std::uint64_t items) {
    for (std::uint64_t i = 0; i < items; ++i) {
      const Item item = Item::make(i);
      while (!queue.push(item)) cpu_relax();
    }
    queue.pushed_all();
  };
  const auto consume = [](Queue& queue, std::uint64_t items) {
    Checker checker;
    Item item{};
    for (std::uint64_t i = 0; i < items; ++i) {
      while (!queue.pop(item)) cpu_relax();
      checker.take(item);
    }
    queue.popped_all();
    checker.expect(items);
  };
  return throughput_case<Queue>(std::move(name), produce, consume);
}

template <class Queue>
Case batch_case(std::string name, std::size_t batch) {
  const auto produce = [batch](Queue& queue, std::uint64_t items) {
    for (std::uint64_t sent = 0; sent < items;) {
      const std::size_t pushed = queue.push_batch(sent, std::min<std::uint64_t>(batch, items - sent));
      if (pushed == 0) cpu_relax();
      sent += pushed;
    }
  };
  const auto consume = [batch](Queue& queue, std::uint64_t items) {
    Checker checker;
    for (std::uint64_t taken = 0; taken < items;) {
      const std::size_t popped = queue.pop_batch(checker, batch);
      if (popped == 0) cpu_relax();
      taken += popped;
    }
    checker.expect(items);
  };
  return throughput_case<Queue>(std::move(name), produce, consume);
}

/// Returns a case that measures the round trip of one item in nanoseconds.
template <class Item, class Queue>
Case round_trip_case(std::string name) {
  struct Pair {
    Queue there;
    Queue back;
  };
  const auto send = [](Queue& queue, std::uint64_t number) {
    while (!queue.push(Item::make(number))) cpu_relax();
    queue.pushed_all();
  };
  const auto receive = [](Queue& queue, Checker& checker) {
    Item item{};
    while (!queue.pop(item)) {
    }
    checker.take(item);
  };
  return {std::move(name), [pair = std::make_shared<Pair>(), send, receive] {
            const auto client = [&] {
              Checker checker;
              for (std::uint64_t i = 0; i < round_trips_per_sample; ++i) {
                send(pair->there, i);
                receive(pair->back, checker);
              }
              checker.expect(round_trips_per_sample);
            };
            const auto server = [&] {
              Checker checker;
              for (std::uint64_t i = 0; i < round_trips_per_sample; ++i) {
                receive(pair->there, checker);
                send(pair->back, i);
              }
              checker.expect(round_trips_per_sample);
            };
            const PairTiming timing = run_pair(client, server);
            return Sample{timing.seconds * 1e9 / round_trips_per_sample, timing.preempted};
          }};
}

template <class Item>
std::vector<Case> throughput_cases() {
  std::vector<Case> cases;
  cases.push_back(single_case<Item, Lockstep<Item>>("lockstep single"));
  cases.push_back(single_case<Item, Lockstep<Item, 64>>("lockstep lazy"));
  cases.push_back(single_case<Item, Textbook<Item>>("textbook single"));
  cases.push_back(single_case<Item, BoostSingle<Item>>("boost single"));
  cases.push_back(single_case<Item, Moodycamel<Item>>("moodycamel single"));
  for (const std::size_t batch : {16U, 64U, 256U}) {
    cases.push_back(batch_case<Lockstep<Item>>(fmt::format("lockstep batch {}", batch), batch));
    cases.push_back(batch_case<BoostBatch<Item>>(fmt::format("boost batch {}", batch), batch));
  }
  return cases;
}

template <class Item>
std::vector<Case> round_trip_cases() {
  std::vector<Case> cases;
  cases.push_back(round_trip_case<Item, Lockstep<Item>>("lockstep single"));
  cases.push_back(round_trip_case<Item, Flagged<Item>>("per-slot sequence number"));
  cases.push_back(round_trip_case<Item, Textbook<Item>>("textbook single"));
  cases.push_back(round_trip_case<Item, BoostSingle<Item>>("boost single"));
  cases.push_back(round_trip_case<Item, Moodycamel<Item>>("moodycamel single"));
  return cases;
}

template <Optimizations enabled>
Case optimization_case(std::string name) {
  return single_case<Word, Tunable<Word, enabled>>(std::move(name));
}

std::vector<Case> optimization_cases() {
  return {
      optimization_case<Optimizations{}>(all_optimizations),
      optimization_case<Optimizations{.cache_positions = false}>("without cached positions"),
      optimization_case<Optimizations{.pad_private = false}>("without padding of private state"),
      optimization_case<Optimizations{.pad_sides = false}>("without any padding"),
      optimization_case<Optimizations{.acquire_release = false}>("without acquire and release"),
      optimization_case<Optimizations{.lazy = false}>("without lazy publishing"),
      optimization_case<Optimizations{false, false, false, false, false}>("no optimizations"),
  };
}

struct Section {
  std::string title;
  std::string unit;
  Better better;
  std::vector<Case> cases;
  std::function<std::string(const Series&)> summary;
  double share_of_time;  ///< Fraction of the total run time spent on this section.
};

std::vector<Section> sections() {
  const auto throughput = [](double goal) {
    return [goal](const Series& series) { return compare_throughput(series, goal); };
  };
  return {
      {"throughput, 8 B items", "million items/s", Better::higher, throughput_cases<Word>(), throughput(1.5), 0.3},
      {"throughput, 64 B items", "million items/s", Better::higher, throughput_cases<Line>(), throughput(1.15), 0.3},
      {"round trip, 8 B items", "ns", Better::lower, round_trip_cases<Word>(), compare_round_trips, 0.12},
      {"round trip, 64 B items", "ns", Better::lower, round_trip_cases<Line>(), compare_round_trips, 0.12},
      {"effect of each optimization, 8 B items", "million items/s", Better::higher, optimization_cases(),
       compare_optimizations, 0.16},
  };
}

int run(const Options& options) {
  if (allowed_cpus().size() < 2) {
    fmt::print(stderr, "bench_ring: two CPUs are required, but only {} is available\n", allowed_cpus().size());
    return 2;
  }
  fmt::print("{}", describe_machine());
  Results results(options.out);
  for (const Section& section : sections()) {
    const Series series = run_probed_rounds(section.cases, options.seconds * section.share_of_time);
    fmt::print("\n{}, capacity {}\n{}{}", section.title, capacity_items, describe_regimes(series),
               section.summary(series));
    results.add_series(section.title, section.unit, series, section.better);
    if (section.title.starts_with("throughput")) add_batch_sizes(results, section.title, series);
  }
  return 0;
}

}  // namespace
}  // namespace lockstep::bench

int main(int argc, char** argv) {
  return lockstep::bench::run(lockstep::bench::parse_options(
      argc, argv,
      "Compares the nodes' ring with Boost, readerwriterqueue and a textbook ring. Results are grouped by inter-core "
      "latency (regime). On a busy machine, run `chrt -f 50 bench_ring`.",
      25));
}
