// SPDX-License-Identifier: Apache-2.0

/// Measures the latency that snapshots add. An open loop sends 100,000 messages per second, each dirtying a random page
/// in 256 MiB of state. Rounds without snapshots alternate with rounds of continuous snapshots.
///
/// The main thread sequences requests and reads replies. The executor and the snapshot writer have their own threads.
/// There is no network or journal.

#include <fmt/format.h>

#include <algorithm>
#include <chrono>
#include <cstdlib>
#include <filesystem>
#include <thread>
#include <vector>

#include <unistd.h>

#include "base/clock.hpp"
#include "base/histogram.hpp"
#include "bench/snapshot/ledger.hpp"
#include "bench/support/cpu.hpp"
#include "bench/support/machine.hpp"
#include "bench/support/results.hpp"
#include "journal/disk/posix_disk.hpp"
#include "runtime/core/runner.hpp"
#include "runtime/storage/snapshot_agent.hpp"

namespace lockstep::bench {
namespace {

constexpr std::int64_t interval_ns = 10'000;  // 100,000 messages per second.
constexpr std::int64_t round_ns = 2'000'000'000;

struct Round {
  double p50_us = 0;
  double p99_us = 0;
  double p999_us = 0;
  double max_us = 0;
  std::uint64_t snapshots = 0;
  std::uint64_t abandoned = 0;
};

class Bench {
 public:
  explicit Bench(const std::string& directory)
      : log_(std::move(*HashLog::open(disk_, directory, {}, 0, UINT64_MAX))),
        checkpoints_(node_.execution().collector(), log_, &node_.execution().pool().durable()),
        snapshots_(snapshot_disk_, node_.execution(),
                   {.directory = directory,
                    .genesis = encode(LedgerNode::genesis()),
                    .shards = LedgerNode::genesis().shards,
                    .retry_ns = 0}),
        executor_({.name = "executor", .spin_ns = 0}, clock_, nullptr, {&node_.execution().agent(0)}),
        writer_({.name = "snapshots"}, clock_, nullptr, {&snapshots_}) {
    writer_.set_peers({&executor_});
    executor_.start();
    writer_.start();
    for (std::uint64_t i = 0; i < 2'000'000; ++i) {  // Warm up with enough random writes to touch every page.
      while (!node_.send(0, 0)) poll_once();
    }
    while (node_.replied() < node_.sent()) poll_once();
  }
  ~Bench() {
    for (Runner* runner : {&executor_, &writer_}) runner->request_stop();
    for (Runner* runner : {&executor_, &writer_}) runner->join();
  }

  Round run(bool with_snapshots) {
    Histogram latencies;
    const std::uint64_t taken = snapshots_.metrics().taken_total.value();
    const std::uint64_t abandoned = snapshots_.metrics().abandoned_total.value();
    std::uint64_t last_request = 0;
    const std::int64_t started_ns = clock_.steady_ns();
    std::int64_t planned = 0;  // Number of messages sent so far in this round.
    const std::int64_t count = round_ns / interval_ns;
    while (planned < count || node_.replied() < node_.sent()) {
      const std::int64_t now_ns = clock_.steady_ns() - started_ns;
      while (planned < count && planned * interval_ns <= now_ns &&
             node_.send(static_cast<std::uint64_t>(planned), started_ns + now_ns))
        ++planned;
      if (with_snapshots && snapshots_.reply().done >= last_request) last_request = snapshots_.request_snapshot();
      // Sleep to let the other threads run on a small machine, and to avoid real-time throttling.
      std::this_thread::sleep_for(std::chrono::microseconds(20));
      poll_once([&](std::uint64_t request) {
        const std::int64_t plan_ns = started_ns + static_cast<std::int64_t>(request) * interval_ns;
        latencies.add(static_cast<std::uint64_t>(std::max<std::int64_t>(0, clock_.steady_ns() - plan_ns)));
      });
    }
    while (snapshots_.reply().done < last_request) {  // Wait for the last snapshot to finish.
      node_.send(0, clock_.steady_ns());
      poll_once();
    }
    const auto us = [&](double percent) { return static_cast<double>(latencies.percentile(percent)) / 1000; };
    return {us(50),
            us(99),
            us(99.9),
            us(100),
            snapshots_.metrics().taken_total.value() - taken,
            snapshots_.metrics().abandoned_total.value() - abandoned};
  }

 private:
  template <class Take>
  void poll_once(Take&& take) {
    const Now now{clock_.real_ns(), clock_.steady_ns()};
    node_.sequencer().do_work(now);
    BatchPool& pool = node_.execution().pool();
    pool.publish_durable(pool.sealed());
    pool.publish_committed(pool.sealed());
    executor_.notify();
    checkpoints_.do_work(now);
    SnapshotControl& control = *node_.execution().snapshots();
    control.stored.publish(control.published.read());
    node_.take_replies(take);
  }
  void poll_once() {
    poll_once([](std::uint64_t) {});
  }

  SystemClock clock_;
  PosixDisk disk_;
  PosixDisk snapshot_disk_;
  LedgerNode node_;
  HashLog log_;
  CheckpointAgent checkpoints_;
  SnapshotAgent snapshots_;
  Runner executor_;
  Runner writer_;
};

double median_of(std::vector<Round> rounds, double Round::* field) {
  std::ranges::nth_element(rounds, rounds.begin() + static_cast<std::ptrdiff_t>(rounds.size() / 2), {}, field);
  return rounds[rounds.size() / 2].*field;
}

double best_of(const std::vector<Round>& rounds, double Round::* field) {
  return std::ranges::min(rounds, {}, field).*field;
}

void add_row(Results& results, const char* name, const std::vector<Round>& rounds) {
  const auto add = [&](const char* figure, auto field, Better better = Better::lower) {
    std::vector<double> values;
    for (const Round& round : rounds) values.push_back(static_cast<double>(round.*field));
    results.add({"256 MiB, 100,000 messages/s", name}, figure, values, better);
  };
  add("p50 us", &Round::p50_us);
  add("p99 us", &Round::p99_us);
  add("p99.9 us", &Round::p999_us);
  add("max us", &Round::max_us);
  add("snapshots", &Round::snapshots, Better::higher);
  add("abandoned", &Round::abandoned);
}

int run(const Options& options) {
  const std::string directory = std::filesystem::temp_directory_path() / fmt::format("lockstep-bench-{}", getpid());
  std::filesystem::create_directories(directory);
  fmt::print("{}", describe_machine());
  std::vector<Round> without;
  std::vector<Round> with;
  {
    PosixDisk disk;
    LOCKSTEP_ASSERT(HardStateFile::create(disk, directory, {}).has_value(), "the benchmark directory must be writable");
    Bench bench(directory);
    const std::int64_t started_ns = SystemClock{}.steady_ns();
    while (without.size() < 2 || static_cast<double>(SystemClock{}.steady_ns() - started_ns) / 1e9 < options.seconds) {
      without.push_back(bench.run(false));
      with.push_back(bench.run(true));
    }
  }
  std::filesystem::remove_all(directory);
  const Hiccups hiccups = measure_hiccups(1, calibrate_ticks().ticks_per_ns);
  Results results(options.out);
  add_row(results, "no snapshots", without);
  add_row(results, "continuous snapshots", with);
  fmt::print("system jitter over 1 s: p99.9 {:.1f} us, max {:.0f} us\n",
             static_cast<double>(hiccups.gaps_ns.percentile(99.9)) / 1000,
             static_cast<double>(hiccups.gaps_ns.max()) / 1000);
  const double added_us = median_of(with, &Round::p999_us) - median_of(without, &Round::p999_us);
  fmt::print("goal: snapshots add less than 1,000 us at p99.9; median {:.0f}, best {:.0f}: {}\n", added_us,
             best_of(with, &Round::p999_us) - best_of(without, &Round::p999_us), added_us < 1000 ? "met" : "not met");
  return 0;
}

}  // namespace
}  // namespace lockstep::bench

int main(int argc, char** argv) {
  return lockstep::bench::run(lockstep::bench::parse_options(
      argc, argv, "Measures the latency that snapshots add, with 256 MiB of state and 100,000 messages per second.",
      30));
}
