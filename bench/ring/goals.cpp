// SPDX-License-Identifier: Apache-2.0
#include "bench/ring/goals.hpp"

#include <fmt/format.h>

#include <algorithm>
#include <array>
#include <optional>
#include <utility>
#include <vector>

namespace lockstep::bench {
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

}  // namespace lockstep::bench
