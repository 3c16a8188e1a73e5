// SPDX-License-Identifier: Apache-2.0

// Compares ByteRing with other queues for throughput and round-trip time, and measures the effect of each optimization.
// Items are 8 or 64 bytes. They become visible to the consumer one by one, at intervals ("lazy") or in batches.
// Each queue has room for at least 4,096 items.

#include <fmt/format.h>

#include <algorithm>
#include <array>
#include <functional>
#include <memory>
#include <optional>
#include <string>
#include <utility>
#include <vector>

#include "base/cpu.hpp"
#include "bench/ring/queues.hpp"
#include "bench/support/cpu.hpp"
#include "bench/support/machine.hpp"
#include "bench/support/results.hpp"
#include "bench/support/rounds.hpp"

namespace lockstep::bench {

// Compares the queue benchmark's results with its performance goals. The goals assume two cores that share a cache, so
// only samples that ran on such cores are used. If there are none, the report uses the samples from the most common
// core placement.

/// Compares the throughput of lockstep's ring with that of the fastest other queue. `at_least` is the target ratio.
[[nodiscard]] std::string compare_throughput(const Series& series, double at_least);

/// Compares each queue's round-trip time with the minimum: two threads signalling each other through atomic flags.
[[nodiscard]] std::string compare_round_trips(const Series& series);

/// The name of the benchmark case with every optimization enabled, against which the others are compared.
inline constexpr const char* all_optimizations = "all optimizations";
/// Reports how throughput changes when the optimizations are disabled one at a time.
[[nodiscard]] std::string compare_optimizations(const Series& series);

/// Adds a table of throughput by batch size.
void add_batch_sizes(Results& results, const std::string& title, const Series& series);

namespace {

constexpr std::array batches{16, 64, 256};

struct Goal {
  std::string ours;
  std::vector<std::string> peers;
  double at_least;
};

/// Formats the ratio of lockstep's median throughput to the fastest other queue's, and whether it meets the goal.
std::string check_goal(const Series& series, const Goal& goal) {
  const auto ratio_in = [&](Regime regime) -> std::optional<double> {
    const auto ours = series.of(goal.ours).median(regime);
    std::optional<double> best_peer;
    for (const std::string& peer : goal.peers) {
      const auto median = series.of(peer).median(regime);
      if (!median) return std::nullopt;
      best_peer = std::max(best_peer.value_or(0), *median);
    }
    if (!ours) return std::nullopt;
    return *ours / *best_peer;
  };
  std::string names = fmt::format("  {} /", goal.ours);
  for (const std::string& peer : goal.peers) names += fmt::format("{} {}", names.ends_with('/') ? "" : ",", peer);
  if (const auto ratio = ratio_in(Regime::close)) {
    return fmt::format("{}: {:.2f}x, goal {:.2f}x on cores that share a cache: {}\n", names, *ratio, goal.at_least,
                       *ratio >= goal.at_least ? "reached" : "NOT reached");
  }
  const Regime seen = series.most_common();
  const auto ratio = ratio_in(seen);
  return fmt::format("{}: no samples from cores that share a cache (C); {}\n", names,
                     ratio ? fmt::format("{:.2f}x in {}", *ratio, regime_name(seen)) : std::string("too few samples"));
}

/// Selects the inter-core latency class to report. Prefers cores that share a cache, if every benchmark case has such
/// samples. Otherwise selects the class with the most samples.
Regime reported_regime(const Series& series) {
  const bool all_close =
      std::ranges::none_of(series.outcomes, [](const Outcome& outcome) { return outcome.in(Regime::close).empty(); });
  return all_close ? Regime::close : series.most_common();
}

}  // namespace

std::string compare_throughput(const Series& series, double at_least) {
  std::string text = "performance goals (lockstep's median throughput / the fastest other queue's):\n";
  const std::vector<std::string> single_peers{"textbook single", "boost single", "moodycamel single"};
  text += check_goal(series, {"lockstep single", single_peers, at_least});
  text += check_goal(series, {"lockstep lazy", single_peers, at_least});
  for (const int batch : batches) {
    text +=
        check_goal(series, {fmt::format("lockstep batch {}", batch), {fmt::format("boost batch {}", batch)}, at_least});
  }
  return text;
}

std::string compare_round_trips(const Series& series) {
  constexpr double goal = 1.9;
  const Regime regime = reported_regime(series);
  const auto floor = series.round_trip_ns(regime);
  if (!floor) return "round trip relative to bare atomic flags: too few samples\n";
  std::string text = fmt::format(
      "round trip relative to bare atomic flags ({:.0f} ns in {}). An index-based ring moves two cache lines each "
      "way.\nPer-slot sequence numbers can reduce this to one, but rule out the batching that lockstep relies on.\n",
      *floor, regime_name(regime));
  for (const Outcome& outcome : series.outcomes) {
    const auto median = outcome.median(regime);
    if (!median) continue;
    text += fmt::format("  {}: {:.2f}x", outcome.name, *median / *floor);
    if (outcome.name == "lockstep single")
      text += fmt::format(", goal at most {:.1f}x: {}", goal, *median <= goal * *floor ? "reached" : "NOT reached");
    text += '\n';
  }
  return text;
}

std::string compare_optimizations(const Series& series) {
  const Regime regime = reported_regime(series);
  const auto all = series.of(all_optimizations).median(regime);
  if (!all) return "relative throughput: too few samples\n";
  std::string text =
      fmt::format("throughput relative to the fully optimized queue (CPU latency class {}):\n", regime_name(regime));
  for (const Outcome& outcome : series.outcomes) {
    const auto median = outcome.median(regime);
    if (median && outcome.name != all_optimizations)
      text += fmt::format("  {}: {:.2f}x\n", outcome.name, *median / *all);
  }
  return text;
}

void add_batch_sizes(Results& results, const std::string& title, const Series& series) {
  const Regime regime = reported_regime(series);
  const std::string table = fmt::format("{}, by batch size, regime {}", title, regime_name(regime));
  const auto add = [&](const std::string& queue, int items, const std::string& name) {
    results.add({table, queue, "batch size", static_cast<double>(items)}, "million items/s", series.of(name).in(regime),
                Better::higher);
  };
  for (const std::string queue : {"lockstep", "boost"}) {
    add(queue, 1, queue + " single");
    for (const int batch : batches) add(queue, batch, fmt::format("{} batch {}", queue, batch));
  }
  for (const std::string queue : {"lockstep lazy", "textbook single", "moodycamel single"}) add(queue, 1, queue);
}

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
