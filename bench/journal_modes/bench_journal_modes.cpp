// SPDX-License-Identifier: Apache-2.0

/// Measures how much logging delays an application thread. The data is 200,000 trade execution reports of 128 bytes.
/// Compares write(2), each RecordLog mode and the journal, both at full speed and at one report per microsecond. Then
/// compares durable journal writes with the raw disk.

#include <fmt/format.h>

#include <algorithm>
#include <functional>
#include <string>
#include <vector>

#include "base/aligned_buffer.hpp"
#include "bench/journal_modes/durable.hpp"
#include "bench/journal_modes/hot_thread.hpp"
#include "bench/support/cpu.hpp"
#include "bench/support/machine.hpp"
#include "bench/support/options.hpp"
#include "bench/support/results.hpp"
#include "bench/support/rounds.hpp"
#include "flow_run.hpp"
#include "journal/testing/scratch_directory.hpp"

namespace lockstep::bench {
namespace {

using Writer = RecordLogOptions::Writer;
using WhenFull = RecordLogOptions::WhenFull;

constexpr std::size_t reports_per_run = 200'000;
constexpr std::uint64_t flow_seed = 42;
constexpr std::size_t shared_cpu_writes = 500;       // Fewer writes, for the slow case in which SQPOLL shares a CPU.
constexpr std::size_t large_ring_bytes = 32 << 20;   // Holds all reports of a run and their 16-byte headers.
constexpr std::size_t small_ring_bytes = 128 << 10;  // Holds about 900 reports.

/// A logging mode and its results.
struct Mode {
  std::string name;
  std::function<HotRun(const Load&)> run;
  std::size_t reports = reports_per_run;
  std::vector<HotRun> runs = {};
};

/// Returns true if the SQPOLL thread can have its own CPU. The appending thread and the writer each use one.
bool has_sqpoll_cpu() {
  return allowed_cpus().size() > 2;
}

std::string ring_name(Writer writer, bool polled) {
  if (writer == Writer::blocking) return "ring + blocking";
  if (!polled) return "ring + io_uring";
  return has_sqpoll_cpu() ? "ring + io_uring + SQPOLL" : "ring + io_uring + SQPOLL on a shared CPU";
}

std::vector<Mode> logging_modes(const std::string& directory) {
  std::vector<Mode> modes;
  modes.push_back({"naive write(2)", [=](const Load& load) { return run_naive_write(load, directory); }});
  const auto add = [&](const std::string& name, const RecordLogOptions& options) {
    modes.push_back({name, [=](const Load& load) { return run_record_log(load, directory, options); }});
  };
  for (const std::uint32_t batch : {1U, 4U, 16U, 64U, 256U}) {
    RecordLogOptions options{.ring_bytes = large_ring_bytes, .batch_records = batch};
    add(fmt::format("{}, batch {}", ring_name(Writer::blocking, false), batch), options);
    options.writer = Writer::uring;
    add(fmt::format("{}, batch {}", ring_name(Writer::uring, false), batch), options);
    options.sqpoll_cpu = has_sqpoll_cpu() ? allowed_cpus()[1] : allowed_cpus().back();
    options.sqpoll_forced = true;
    const std::string polled = fmt::format("{}, batch {}", ring_name(Writer::uring, true), batch);
    const std::size_t reports = has_sqpoll_cpu() ? reports_per_run : batch * shared_cpu_writes;
    modes.push_back(
        {polled, [=](const Load& load) { return run_record_log(load.first(reports), directory, options); }, reports});
  }
  for (const Writer writer : {Writer::blocking, Writer::uring})
    for (const WhenFull when_full : {WhenFull::block, WhenFull::drop})
      add(fmt::format("{}, small ring, {}", ring_name(writer, false), when_full == WhenFull::block ? "block" : "drop"),
          {.ring_bytes = small_ring_bytes, .when_full = when_full, .writer = writer});
  modes.push_back({"journal, fsync", [=](const Load& load) { return run_journal(load, directory); }});
  return modes;
}

template <class Of>
std::vector<double> sorted(const Mode& mode, Of of) {
  std::vector<double> values;
  for (const HotRun& run : mode.runs) values.push_back(static_cast<double>(of(run)));
  std::ranges::sort(values);
  return values;
}

template <class Of>
double median(const Mode& mode, Of of) {
  const std::vector<double> values = sorted(mode, of);
  return values.empty() ? 0 : values[values.size() / 2];
}

constexpr auto percentile(double percent) {
  return [percent](const HotRun& run) { return run.append_ns.percentile(percent); };
}

void add_results(Results& results, const Mode& mode, const std::string& table) {
  const auto add = [&](const char* figure, const auto& of) {
    results.add({table, mode.name}, figure, sorted(mode, of), Better::lower);
  };
  add("reports", [&](const HotRun&) { return mode.reports; });
  add("p50 ns", percentile(50));
  add("p99 ns", percentile(99));
  add("p99.9 ns", percentile(99.9));
  add("max ns", [](const HotRun& run) { return run.append_ns.max(); });
  add("drain ms", [](const HotRun& run) { return run.drained_ms; });
  add("stalls", [](const HotRun& run) { return run.stalls; });
  add("longest stall ns", [](const HotRun& run) { return run.longest_stall_ns; });
  add("lost reports", [](const HotRun& run) { return run.dropped; });
  Histogram all;
  for (const HotRun& run : mode.runs) all.merge(run.append_ns);
  const bool is_main = !mode.name.contains("batch") || mode.name.ends_with("batch 64");
  results.add_latencies(is_main ? table : table + ", other batch sizes", mode.name, all);
}

void measure_hot_thread(const std::vector<ExecutionReport>& reports, double period_ns, double seconds,
                        Results& results) {
  const ScratchDirectory directory;
  const Load load{reports, period_ns, calibrate_ticks()};
  const std::string name = period_ns == 0 ? "back to back" : "one per microsecond";
  std::vector<Mode> modes = logging_modes(directory.path());
  std::vector<Case> cases;
  for (Mode& mode : modes) {
    cases.push_back({mode.name, [&mode, &load] {
                       mode.runs.push_back(mode.run(load));
                       return Sample{static_cast<double>(mode.runs.back().append_ns.percentile(99)), false};
                     }});
  }
  const Series series =
      allowed_cpus().size() > 1 ? run_probed_rounds(cases, seconds) : run_plain_rounds(cases, seconds);
  fmt::print("\nexecution reports, {}; timer overhead {:.0f} ns\n{}", name, load.clock.overhead_ns,
             describe_regimes(series));
  const Mode& naive = modes.front();
  const Mode& ring = *std::ranges::find(modes, "ring + blocking, batch 64", &Mode::name);
  if (!naive.runs.empty() && !ring.runs.empty())
    fmt::print("speedup of ring-buffered logging over write(2): p50 {:.0f}x, p99 {:.0f}x, p99.9 {:.0f}x\n",
               median(naive, percentile(50)) / median(ring, percentile(50)),
               median(naive, percentile(99)) / median(ring, percentile(99)),
               median(naive, percentile(99.9)) / median(ring, percentile(99.9)));
  for (const Mode& mode : modes) add_results(results, mode, "appending an execution report, " + name);
}

std::string check_goal(const Series& series, const std::string& ours, const std::string& floor, double goal,
                       bool at_least) {
  const auto one = series.of(ours).median(Regime::one_cpu);
  const auto other = series.of(floor).median(Regime::one_cpu);
  if (!one || !other) return fmt::format("{}: too few samples\n", ours);
  const double ratio = *one / *other;
  return fmt::format("{} / {}: {:.2f}x, goal {} {:.1f}x: {}\n", ours, floor, ratio, at_least ? "at least" : "at most",
                     goal, (at_least ? ratio >= goal : ratio <= goal) ? "reached" : "NOT reached");
}

void measure_group_commit(double seconds, Results& results) {
  const ScratchDirectory directory;
  constexpr std::uint32_t sample_bytes = 16 << 20;
  std::vector<std::unique_ptr<DurableLoad>> loads;
  std::vector<Case> cases;
  std::vector<std::string> sizes;
  for (const std::uint32_t block_bytes : {16U << 10, 64U << 10, 256U << 10}) {
    loads.push_back(std::make_unique<DurableLoad>(block_bytes, sample_bytes / block_bytes));
    sizes.push_back(fmt::format("{} KiB", block_bytes >> 10));
    const DurableLoad& load = *loads.back();
    const auto mb_per_s = [&load](double took) { return Sample{load.bytes() / took / 1e6, false}; };
    cases.push_back(
        {"journal, " + sizes.back(), [&, mb_per_s] { return mb_per_s(load.journal_seconds(directory.path())); }});
    cases.push_back(
        {"raw disk, " + sizes.back(), [&, mb_per_s] { return mb_per_s(load.raw_seconds(directory.path())); }});
  }
  const Series series = run_plain_rounds(cases, seconds);
  results.add_series("durable group commit, 8 blocks in flight", "MB/s", series, Better::higher);
  for (const std::string& size : sizes)
    fmt::print("{}", check_goal(series, "journal, " + size, "raw disk, " + size, 0.9, true));
}

void measure_latency(double seconds, Results& results) {
  const ScratchDirectory directory;
  const DurableLoad load(disk_block_bytes, 400);
  Histogram journal_ns;
  Histogram raw_ns;
  const auto sample = [](Histogram& all, const Histogram& run) {
    all.merge(run);
    return Sample{static_cast<double>(run.percentile(50)) / 1000, false};
  };
  const std::vector<Case> cases{
      {"journal, one record", [&] { return sample(journal_ns, load.journal_latency_ns(directory.path())); }},
      {"bare WRITE, then FSYNC", [&] { return sample(raw_ns, load.raw_latency_ns(directory.path())); }}};
  const Series series = run_plain_rounds(cases, seconds);
  const std::string table = "durable latency of one record";
  results.add_series(table, "p50 us", series, Better::lower);
  results.add_latencies(table, "journal", journal_ns);
  results.add_latencies(table, "bare WRITE, then FSYNC", raw_ns);
  fmt::print("{}", check_goal(series, "journal, one record", "bare WRITE, then FSYNC", 1.2, false));
}

/// Measures write latency while another thread spins on the same CPU (see docs/guides/troubleshooting.md).
void measure_with_spinner(double seconds, Results& results) {
  const ScratchDirectory directory;
  const DurableLoad load(disk_block_bytes, 50);
  const int here = allowed_cpus().front();
  const auto p50_us = [](const Histogram& run) {
    return Sample{static_cast<double>(run.percentile(50)) / 1000, false};
  };
  const auto with_spinner = [&](auto measure) {
    return [&, measure] {
      const Spinner spinner(here);
      return p50_us((load.*measure)(directory.path()));
    };
  };
  const auto alone = [&](auto measure) { return [&, measure] { return p50_us((load.*measure)(directory.path())); }; };
  const std::vector<Case> cases{
      {"journal", alone(&DurableLoad::journal_latency_ns)},
      {"journal, busy CPU", with_spinner(&DurableLoad::journal_latency_ns)},
      {"WRITE, then FSYNC", alone(&DurableLoad::raw_latency_ns)},
      {"WRITE, then FSYNC, busy CPU", with_spinner(&DurableLoad::raw_latency_ns)},
      {"WRITE with RWF_DSYNC", alone(&DurableLoad::dsync_latency_ns)},
      {"WRITE with RWF_DSYNC, busy CPU", with_spinner(&DurableLoad::dsync_latency_ns)},
  };
  const Series series = run_plain_rounds(cases, seconds);
  results.add_series("durable latency with a spinning thread on the same CPU", "p50 us", series, Better::lower);
}

int run(const Options& options) {
  fmt::print("{}", describe_machine());
  if (allowed_cpus().size() < 2) fmt::print("only one CPU: the results include preemption by the writer threads\n");
  if (!has_sqpoll_cpu())
    fmt::print("SQPOLL shares the writer's CPU, so its runs are limited to {} batches\n", shared_cpu_writes);
  Results results(options.out);
  const std::vector<ExecutionReport> reports = matching::execution_reports(flow_seed, reports_per_run);
  measure_hot_thread(reports, 0, options.seconds * 0.4, results);
  measure_hot_thread(reports, 1000, options.seconds * 0.4, results);
  pin_to_cpu(allowed_cpus().front());
  measure_group_commit(options.seconds * 0.1, results);
  measure_latency(options.seconds * 0.1, results);
  measure_with_spinner(options.seconds * 0.05, results);
  return 0;
}

}  // namespace
}  // namespace lockstep::bench

int main(int argc, char** argv) {
  return lockstep::bench::run(
      lockstep::bench::parse_options(argc, argv,
                                     "Measures append latency for write(2), the record log (blocking, io_uring, "
                                     "SQPOLL) and the journal. Then compares durable journal writes with the raw disk.",
                                     180));
}
