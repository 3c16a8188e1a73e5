// SPDX-License-Identifier: Apache-2.0

// Measures in-process request handling, without network or disk: the cost per message, latency compared with other
// actor runtimes, scalability, and memory per actor.

#include <fmt/format.h>
#include <unistd.h>

#include <algorithm>
#include <array>
#include <chrono>
#include <cmath>
#include <cstdint>
#include <cstdio>
#include <filesystem>
#include <memory>
#include <optional>
#include <string>
#include <vector>

#include "base/clock.hpp"
#include "base/text.hpp"
#include "bench/actors/in_process.hpp"
#include "bench/actors/load.hpp"
#include "bench/actors/lockstep_runtime.hpp"
#include "bench/support/cpu.hpp"
#include "bench/support/fatal.hpp"
#include "bench/support/ledger.hpp"
#include "bench/support/machine.hpp"
#include "bench/support/results.hpp"
#include "bench/support/rounds.hpp"
#include "journal/disk/posix_disk.hpp"
#include "lockstep/array.hpp"
#include "runtime/io/text_files.hpp"
#include "runtime/storage/snapshot_agent.hpp"

namespace lockstep::bench {

// Measures the memory that small actors use under default limits.

/// Runs `actors` create/stop cycles. Then creates that many actors, writes a snapshot to the temporary directory and
/// stops the actors. Needs about 450 bytes of memory and 300 bytes of disk space per actor.
void measure_footprint(std::uint64_t actors, Results& results);

namespace {

/// An actor with 64 bytes of state. It stops when an account becomes empty.
struct Wallet {
  static constexpr auto name = "wallet";
  using Accepts = lockstep::Accepts<bank::Deposit>;

  Array<std::int64_t, 8> balances = {};

  void on(const bank::Deposit& m, Context& cx) {
    balances[m.account()] += m.amount();
    if (balances[m.account()] == 0) cx.stop();
  }
};
static_assert(sizeof(Wallet) == 64);

/// Runs Wallet actors on the calling thread, including state hashing and snapshots.
class Wallets {
 public:
  Wallets(Disk& disk, const std::string& directory)
      : log_(or_exit(HashLog::open(disk, directory, {}, 0, UINT64_MAX))),
        checkpoints_(node_.execution().collector(), log_, &node_.execution().pool().durable()),
        snapshots_(disk, node_.execution(),
                   {.directory = directory, .genesis = encode(node_.genesis()), .shards = node_.genesis().shards}) {}

  /// Adds `amount` to the wallets with keys in [first, end).
  void deposit(std::uint64_t first, std::uint64_t end, std::int64_t amount) {
    for (std::uint64_t key = first; key < end; ++key) {
      while (!node_.send_to(key, 0, amount, key, 0)) poll();
      if (key % batch_requests == 0) poll();
    }
    while (node_.replied() < node_.sent()) poll();
  }

  /// Takes a snapshot and returns its size in bytes. Exits unless the snapshot contains exactly `actors` actors.
  std::uint64_t snapshot(Disk& disk, const std::string& directory, std::uint64_t actors) {
    const std::uint64_t request = snapshots_.request_snapshot();
    while (snapshots_.reply().done < request) poll();
    const SnapshotAgent::Reply reply = snapshots_.reply();
    if (!reply.failure.empty()) fatal(reply.failure);
    const SnapshotHeader header =
        or_exit(SnapshotReader::open(disk, directory + "/" + snapshot_name(reply.last_index))).header();
    const std::uint64_t found = header.arena_count - header.shard_count;  // Each shard has one image for its tables.
    if (found != actors) fatal(fmt::format("the snapshot contains {} actors instead of {}", found, actors));
    return header.total_bytes;
  }

  [[nodiscard]] double longest_poll_ms() const { return static_cast<double>(longest_poll_ns_) / 1e6; }

 private:
  static constexpr std::uint64_t batch_requests = 1024;

  void poll() {
    const Now now{clock_.real_ns(), clock_.steady_ns()};
    Execution& execution = node_.execution();
    node_.sequencer().do_work(now);
    execution.pool().publish_durable(execution.pool().sealed());
    execution.pool().publish_committed(execution.pool().sealed());
    execution.agent(0).do_work(now);
    longest_poll_ns_ = std::max(longest_poll_ns_, clock_.steady_ns() - now.steady_ns);
    checkpoints_.do_work(now);
    snapshots_.do_work(now);
    execution.snapshots()->stored.publish(execution.snapshots()->published.read());
    node_.take_replies([](std::uint64_t) {});
  }

  SystemClock clock_;
  DepositNode<Wallet> node_;
  HashLog log_;
  CheckpointAgent checkpoints_;
  SnapshotAgent snapshots_;
  std::int64_t longest_poll_ns_ = 0;
};

/// Returns a size from /proc/self/status, such as VmRSS, in bytes.
double process_bytes(const std::string& field) {
  const std::optional<std::string> kib = io::field_in("/proc/self/status", field);
  if (!kib) fatal(fmt::format("cannot read {} from /proc/self/status", field));
  return std::stod(*kib) * 1024;
}

/// Creates and stops the wallets with keys in [first, end). At most 10,000 exist at a time.
void cycle(Wallets& wallets, std::uint64_t first, std::uint64_t end) {
  constexpr std::uint64_t live = 10'000;
  for (; first < end; first += live) {
    wallets.deposit(first, std::min(end, first + live), 1);
    wallets.deposit(first, std::min(end, first + live), -1);
  }
}

void measure_in(const std::string& directory, std::uint64_t actors, Results& results) {
  constexpr std::uint64_t warm_up_cycles = 100'000;  // Makes fixed buffers resident before memory is measured.
  constexpr double goal_bytes = 512;
  const std::string table =
      fmt::format("{0} create/stop cycles, then {0} actors with 64 bytes of state", with_separators(actors));
  const auto report = [&](const char* figure, double value, const char* unit, std::optional<double> goal = {}) {
    results.add({table, fmt::format("{}, {}", figure, unit)}, "value", {value}, Better::lower);
    if (goal)
      fmt::print("{}: goal at most {} {}: {}\n", figure, *goal, unit, value <= *goal ? "reached" : "NOT reached");
  };
  PosixDisk disk;
  or_exit(HardStateFile::create(disk, directory, {}));
  Wallets wallets(disk, directory);
  cycle(wallets, 0, warm_up_cycles);
  const double resident = process_bytes("VmRSS");
  const double mapped = process_bytes("VmSize");
  const auto count = static_cast<double>(actors);

  cycle(wallets, actors, 2 * actors);
  report("RSS growth over the create/stop cycles", (process_bytes("VmRSS") - resident) / (1 << 20), "MiB", 8);
  wallets.deposit(0, actors, 1);
  report("RSS per actor", (process_bytes("VmRSS") - resident) / count, "bytes", goal_bytes);
  report("address space per actor", (process_bytes("VmSize") - mapped) / count, "bytes");
  report("longest batch of 1,024 requests", wallets.longest_poll_ms(), "ms");
  report("snapshot size per actor", static_cast<double>(wallets.snapshot(disk, directory, actors)) / count, "bytes",
         goal_bytes);
  report("peak RSS per actor, with the snapshot", (process_bytes("VmHWM") - resident) / count, "bytes", goal_bytes);
  wallets.deposit(0, actors, -1);
  report("RSS per actor after all have stopped", (process_bytes("VmRSS") - resident) / count, "bytes");
}

}  // namespace

void measure_footprint(std::uint64_t actors, Results& results) {
  const std::string directory = std::filesystem::temp_directory_path() / fmt::format("lockstep-bench-{}", ::getpid());
  std::filesystem::create_directories(directory);
  measure_in(directory, actors, results);
  std::filesystem::remove_all(directory);
}

// Compares the latency of the actor runtimes at several fixed request rates and at full speed.

void compare_latencies(double seconds, Results& results);

namespace {

constexpr double sample_seconds = 0.2;
constexpr std::uint64_t closed_loop_window = 1024;
constexpr std::array rates_per_s{50e3, 100e3, 200e3, 500e3, 1e6, 0.0};
constexpr std::array percentiles{50.0, 90.0, 99.0, 99.9, 99.99, 100.0};
constexpr std::array percentile_names{"p50", "p90", "p99", "p99.9", "p99.99", "max"};
constexpr double goal_rate_per_s = 100e3;
constexpr double goal_ratio = 40;

/// The measurements of one actor runtime at one request rate.
struct RateSamples {
  std::array<std::vector<double>, percentiles.size()> us;  ///< Latencies, indexed by percentile, then by sample.
  std::vector<double> replies_per_s;
  Histogram all_ns;
  /// One letter per sample for its inter-core latency class, or ~ if the class changed in the sample.
  std::string regimes;
  std::vector<double> overloaded;  ///< 1 for each sample in which the runtime fell behind, otherwise 0.
};

double median_or_nan(const std::vector<double>& values) {
  return median_of(values).value_or(std::nan(""));
}

std::string rate_name(double rate_per_s) {
  if (rate_per_s == 0) return fmt::format("closed loop, window {}", closed_loop_window);
  const auto thousands = static_cast<int>(rate_per_s / 1000);
  return thousands < 1000 ? fmt::format("{},000/s", thousands)
                          : fmt::format("{},{:03},000/s", thousands / 1000, thousands % 1000);
}

std::vector<Contestant> contestants() {
  const auto threads = static_cast<unsigned>(std::max<std::size_t>(allowed_cpus().size(), 2) - 1);
  return {
      {"lockstep", [](Replies& replies) { return make_lockstep(replies, {}); }},
      {"mutex and condvar", [threads](Replies& replies) { return make_mutex_pool(replies, threads); }},
      {"oneTBB", [threads](Replies& replies) { return make_tbb_pool(replies, threads); }},
      {"CAF", [threads](Replies& replies) { return make_caf(replies, threads); }},
  };
}

using AtRate = std::vector<RateSamples>;  // One entry per compared runtime.

void take_sample(const Contestant& contestant, double rate_per_s, double ticks_per_ns, RateSamples& measured) {
  const Probe before = probe_regime();
  const LoadRun run = run_load(
      contestant, {.rate_per_s = rate_per_s, .window = closed_loop_window, .seconds = sample_seconds}, ticks_per_ns);
  const Probe after = probe_regime();
  measured.regimes += before.regime == after.regime ? regime_name(after.regime) : "~";
  for (std::size_t i = 0; i < percentiles.size(); ++i) {
    measured.us[i].push_back(static_cast<double>(run.latency_ns.percentile(percentiles[i])) / 1000);
  }
  measured.replies_per_s.push_back(run.replies_per_s);
  measured.all_ns.merge(run.latency_ns);
  measured.overloaded.push_back(run.overloaded ? 1 : 0);
}

void add_results(Results& results, double rate_per_s, const std::string& name, const RateSamples& measured) {
  const TableRow row{"latency, " + rate_name(rate_per_s), name};
  for (std::size_t i = 0; i < percentiles.size(); ++i)
    results.add(row, fmt::format("{} us", percentile_names[i]), measured.us[i], Better::lower);
  results.add(row, "replies/s", measured.replies_per_s, Better::higher);
  results.add(row, "overloaded", measured.overloaded, Better::lower);
  fmt::print("{}, {}: inter-core latency classes {}\n", name, rate_name(rate_per_s), measured.regimes);
  if (rate_per_s == goal_rate_per_s) results.add_latencies(row.table, name, measured.all_ns);
  if (rate_per_s == 0) return;
  const TableRow point{"latency by offered rate", name, "transactions/s", rate_per_s};
  results.add(point, "p50 us", measured.us[0], Better::lower);
  results.add(point, "p99 us", measured.us[2], Better::lower);
}

void check_goal(const std::vector<Contestant>& names, const std::vector<AtRate>& measured) {
  const auto rate = static_cast<std::size_t>(std::ranges::find(rates_per_s, goal_rate_per_s) - rates_per_s.begin());
  const double ours = median_or_nan(measured[rate].front().us[0]);
  for (std::size_t i = 1; i < names.size(); ++i) {
    fmt::print("{}{} / lockstep at {}, p50: {:.1f}x", i == 1 ? "\n" : "", names[i].name, rate_name(goal_rate_per_s),
               median_or_nan(measured[rate][i].us[0]) / ours);
    if (names[i].name == "CAF") {
      fmt::print(", goal {:.0f}x: {}", goal_ratio,
                 median_or_nan(measured[rate][i].us[0]) >= goal_ratio * ours ? "reached" : "NOT reached");
    }
    fmt::print("\n");
  }
}

}  // namespace

void compare_latencies(double seconds, Results& results) {
  const std::vector<Contestant> names = contestants();
  std::vector<AtRate> measured(rates_per_s.size(), AtRate(names.size()));
  const double ticks_per_ns = calibrate_ticks().ticks_per_ns;
  const auto start = std::chrono::steady_clock::now();
  const auto elapsed = [start] {
    return std::chrono::duration<double>(std::chrono::steady_clock::now() - start).count();
  };
  int rounds = 0;
  do {
    for (std::size_t rate = 0; rate < rates_per_s.size(); ++rate) {
      for (std::size_t i = 0; i < names.size(); ++i) {
        take_sample(names[i], rates_per_s[rate], ticks_per_ns, measured[rate][i]);
      }
    }
    ++rounds;
  } while (elapsed() * (rounds + 1) / rounds < seconds);

  fmt::print(
      "\nrequest latency from scheduled send (us; medians of {} rounds, {} s per sample)\nOne pinned thread sends, and "
      "the runtime uses the other CPUs. In lockstep, the sender also sequences and reads replies.\nThe other runtimes "
      "reply to a second actor. Only lockstep timestamps, hashes and keeps an undo log.\n",
      rounds, sample_seconds);
  for (std::size_t rate = 0; rate < rates_per_s.size(); ++rate) {
    for (std::size_t i = 0; i < names.size(); ++i)
      add_results(results, rates_per_s[rate], names[i].name, measured[rate][i]);
  }
  check_goal(names, measured);
}

// Measures how throughput scales with the number of in-flight transactions and with the number of executor threads.

void measure_scaling(double seconds, Results& results);

namespace {

constexpr double scaling_seconds = 0.1;
/// Enough actors to spread the load evenly over the threads that run them (executors).
constexpr unsigned scaled_actors = 256;
constexpr std::uint64_t window_per_executor = 1024;

/// The benchmark configuration for concurrency level `n`, and the throughput measured with it.
struct Degree {
  unsigned n = 1;
  Contestant contestant;
  std::uint64_t window = 0;
  std::vector<double> rates_per_s = {};
};

std::vector<Degree> in_flight_degrees() {
  std::vector<Degree> degrees;
  for (unsigned window = 1; window <= 64; window *= 2) {
    degrees.push_back({window, {"lockstep", [](Replies& replies) { return make_lockstep(replies, {}); }}, window});
  }
  return degrees;
}

/// Returns one configuration per executor count, from 1 to the number of CPUs not used by the sender.
std::vector<Degree> executor_degrees() {
  std::vector<Degree> degrees;
  const auto max_executors = static_cast<unsigned>(std::max<std::size_t>(allowed_cpus().size(), 2) - 1);
  for (unsigned executors = 1; executors <= max_executors; ++executors) {
    degrees.push_back({executors,
                       {"lockstep",
                        [executors](Replies& replies) {
                          return make_lockstep(replies, {.executors = executors, .actors = scaled_actors});
                        },
                        scaled_actors},
                       window_per_executor * executors});
  }
  return degrees;
}

/// Samples each concurrency level in turn, and repeats until `seconds` have elapsed.
void measure(std::vector<Degree>& degrees, double seconds, double ticks_per_ns) {
  const auto start = std::chrono::steady_clock::now();
  do {
    for (Degree& degree : degrees) {
      const LoadPlan plan{.rate_per_s = 0, .window = degree.window, .seconds = scaling_seconds};
      degree.rates_per_s.push_back(run_load(degree.contestant, plan, ticks_per_ns).replies_per_s);
    }
  } while (std::chrono::duration<double>(std::chrono::steady_clock::now() - start).count() < seconds);
}

/// report.py fits the Universal Scalability Law to a table whose name starts with "scalability".
void add_rates(const std::vector<Degree>& degrees, const std::string& over, Results& results) {
  for (const Degree& degree : degrees) {
    results.add({"scalability by " + over, "lockstep", over, static_cast<double>(degree.n)}, "transactions/s",
                degree.rates_per_s, Better::higher);
  }
}

}  // namespace

void measure_scaling(double seconds, Results& results) {
  const double ticks_per_ns = calibrate_ticks().ticks_per_ns;
  std::vector<Degree> by_window = in_flight_degrees();
  std::vector<Degree> by_executors = executor_degrees();
  measure(by_window, seconds * 0.7, ticks_per_ns);
  measure(by_executors, seconds * 0.3, ticks_per_ns);
  add_rates(by_window, "requests in flight", results);
  add_rates(by_executors, "executors", results);
}

// Measures single-threaded request throughput, without network or disk.

void measure_throughput(double seconds, Results& results);

void measure_throughput(double seconds, Results& results) {
  struct Shape {
    const char* name;
    std::uint64_t accounts;
    std::uint32_t interval;
    std::uint64_t sessions;
  };
  constexpr std::array shapes{Shape{"1,000 accounts, checkpoint every 1,024 messages", 1'000, 1024, 0},
                              Shape{"1,000 accounts, checkpoint every 1,024, 16 durable sessions", 1'000, 1024, 16},
                              Shape{"1,000 accounts, no checkpoints", 1'000, 1U << 30, 0},
                              Shape{"1,000 accounts, no checkpoints, 16 durable sessions", 1'000, 1U << 30, 16},
                              Shape{"1,000,000 accounts, checkpoint every 1,024 messages", 1'000'000, 1024, 0},
                              Shape{"1,000,000 accounts, checkpoint every 65,536 messages", 1'000'000, 65'536, 0}};
  std::vector<std::unique_ptr<InProcess>> nodes;
  std::vector<Case> cases;
  for (const Shape& shape : shapes) {
    nodes.push_back(std::make_unique<InProcess>(shape.accounts, shape.interval, shape.sessions));
    cases.push_back({shape.name, [node = nodes.back().get()] { return Sample{1e3 / node->sample(), false}; }});
  }
  const Series series = run_plain_rounds(cases, seconds);
  results.add_series("single-threaded throughput", "million messages/s", series, Better::higher);
  const double best = series.outcomes.front().median(Regime::one_cpu).value_or(0);
  fmt::print("goal: 10 million messages/s with state hashing and 1,000 accounts; median {:.2f}: {}\n", best,
             best >= 10 ? "reached" : "NOT reached");
}

namespace {

int run(const Options& options, bool memory_only) {
  if (!memory_only && allowed_cpus().size() < 2) {
    fmt::print(stderr, "bench_actors: two CPUs are required, but only {} is available\n", allowed_cpus().size());
    return 2;
  }
  Results results(options.out);
  fmt::print("{}", describe_machine());
  measure_footprint(options.actors, results);  // Runs first: reuse of freed memory would hide RSS growth.
  if (!memory_only) {
    measure_throughput(options.seconds * 0.15, results);
    compare_latencies(options.seconds * 0.7, results);
    measure_scaling(options.seconds * 0.15, results);
  }
  return 0;
}

}  // namespace
}  // namespace lockstep::bench

int main(int argc, char** argv) {
  bool memory_only = false;
  const auto options = lockstep::bench::parse_options(
      argc, argv,
      "Measures in-process request handling: memory per actor, single-threaded throughput, scalability, and open-loop "
      "latency compared "
      "with a mutex-based pool, oneTBB and CAF. On a busy machine, run `chrt -f 50 bench_actors`.",
      90, {{"--memory-only", "Measure only the memory per actor, which has no time limit", &memory_only}});
  return lockstep::bench::run(options, memory_only);
}
