// SPDX-License-Identifier: Apache-2.0

/// Measures how much logging delays an application thread. The data is 200,000 trade execution reports of 128 bytes.
/// Compares write(2), each RecordLog mode and the journal, both at full speed and at one report per microsecond. Then
/// compares durable journal writes with the raw disk.

#include <fmt/format.h>
#include <sys/uio.h>

#include <algorithm>
#include <cstdint>
#include <cstring>
#include <filesystem>
#include <functional>
#include <memory>
#include <string>
#include <vector>

#include "base/aligned_buffer.hpp"
#include "base/clock.hpp"
#include "base/histogram.hpp"
#include "bench/journal_modes/hot_thread.hpp"
#include "bench/support/cpu.hpp"
#include "bench/support/fatal.hpp"
#include "bench/support/machine.hpp"
#include "bench/support/results.hpp"
#include "bench/support/rounds.hpp"
#include "flow_run.hpp"
#include "journal/disk/posix_disk.hpp"
#include "journal/format/format.hpp"
#include "journal/read/reader.hpp"
#include "journal/testing/batches.hpp"
#include "journal/testing/scratch_directory.hpp"
#include "journal/write/writer.hpp"
#include "runtime/io/reactor.hpp"
#include "runtime/io/uring/io_uring.hpp"

namespace lockstep::bench {

/// Compares the journal's group commit throughput and single-record latency with a bare io_uring loop. Both write and
/// sync blocks of the same size to a zero-filled file with O_DIRECT. The journal also builds headers and digests. Its
/// contents are verified after each run. Single-threaded.
///
/// Benchmark data: prebuilt batches of one journal block each. Every measurement writes them to a new journal or file.
class DurableLoad {
 public:
  /// `block_bytes` must be a multiple of 4096. A 4096-byte block gets one record; larger blocks are filled completely.
  DurableLoad(std::uint32_t block_bytes, std::uint32_t blocks);
  ~DurableLoad();
  DurableLoad(const DurableLoad&) = delete;
  DurableLoad& operator=(const DurableLoad&) = delete;

  /// Returns the time to make all blocks durable, with eight blocks and one sync in flight.
  [[nodiscard]] double journal_seconds(const std::string& directory) const;
  [[nodiscard]] double raw_seconds(const std::string& directory) const;

  /// Returns the latency from append to durability, writing one block at a time.
  [[nodiscard]] Histogram journal_latency_ns(const std::string& directory) const;
  [[nodiscard]] Histogram raw_latency_ns(const std::string& directory) const;
  /// Like raw_latency_ns(), but uses RWF_DSYNC instead of a separate sync.
  [[nodiscard]] Histogram dsync_latency_ns(const std::string& directory) const;

  [[nodiscard]] double bytes() const;

 private:
  struct Blocks;
  std::unique_ptr<Blocks> blocks_;
};

namespace {

constexpr std::uint32_t in_flight = 8;  // Maximum blocks being written at once. Matches the journal's default.
constexpr std::uint64_t segment_bytes = 64 << 20;
constexpr std::uint32_t record_payload_bytes = 128;

/// Returns the payload lengths of the records for one journal block of `block_bytes`.
std::vector<std::uint32_t> lengths_for(std::uint32_t block_bytes) {
  if (block_bytes == disk_block_bytes) return {record_payload_bytes};
  const std::uint32_t payload_bytes = block_bytes - block_header_bytes(block_bytes - disk_block_bytes);
  std::vector<std::uint32_t> lengths(payload_bytes / record_bytes(record_payload_bytes), record_payload_bytes);
  const auto rest = static_cast<std::uint32_t>(payload_bytes - lengths.size() * record_bytes(record_payload_bytes));
  if (rest >= sizeof(RecordHeader)) lengths.push_back(rest - static_cast<std::uint32_t>(sizeof(RecordHeader)));
  return lengths;
}

double seconds_since(std::int64_t began_ns) {
  return static_cast<double>(SystemClock{}.steady_ns() - began_ns) / 1e9;
}

std::size_t segments_in(const std::string& directory) {
  const auto is_segment = [](const auto& entry) { return entry.path().extension() == ".jnl"; };
  return static_cast<std::size_t>(std::ranges::count_if(std::filesystem::directory_iterator(directory), is_segment));
}

/// A new journal whose next segment is already preallocated, so no background work disturbs the measurement.
class FreshJournal {
 public:
  explicit FreshJournal(const std::string& directory)
      : directory_(directory),
        reactor_(or_exit(io::make_reactor(io::Backend::automatic))),
        writer_(or_exit(JournalWriter::open(
            reactor_->disk(), or_exit(recover(reactor_->disk(), {.directory = directory})),
            {.segment_bytes = segment_bytes, .max_inflight = in_flight, .preallocated_segments = 1}, {}))) {
    constexpr std::int64_t quiet_ns = 20'000'000;
    // Wait until the second segment exists and the writer has been idle for quiet_ns, so that its setup I/O is over.
    for (std::int64_t busy_ns = now_ns(); now_ns() - busy_ns < quiet_ns || !writer_->can_append();)
      if (poll_or_wait(1'000'000) != 0 || segments_in(directory_) < 2) busy_ns = now_ns();
  }
  ~FreshJournal() { std::filesystem::remove_all(directory_); }
  FreshJournal(const FreshJournal&) = delete;
  FreshJournal& operator=(const FreshJournal&) = delete;

  [[nodiscard]] JournalWriter& writer() { return *writer_; }
  int poll_once() {
    const int done = reactor_->run_once() + writer_->poll(now_ns());
    if (writer_->failure()) fatal(writer_->failure()->message);
    return done;
  }
  /// Polls once and sleeps if idle. Returns the number of work items completed.
  int poll_or_wait(std::int64_t timeout_ns = -1) {
    const int done = poll_once();
    if (done == 0) reactor_->wait(timeout_ns);
    return done;
  }
  void check(const std::vector<OwnedBatch>& batches) {
    or_exit(writer_->close([this] { reactor_->run_once(); }));
    writer_.reset();
    PosixDisk disk;
    auto reader = or_exit(JournalReader::open(disk, directory_, 1));
    for (const OwnedBatch& batch : batches) {
      const auto found = or_exit(reader.next());
      if (!found || found->header->chain != batch.header.chain ||
          !std::ranges::equal(found->payload, batch.view().payload))
        fatal(fmt::format("{}: batch {} differs from the appended batch", directory_, batch.header.index));
    }
  }

 private:
  static std::int64_t now_ns() { return SystemClock{}.steady_ns(); }

  std::string directory_;
  std::unique_ptr<io::Reactor> reactor_;
  std::unique_ptr<JournalWriter> writer_;
};

/// The baseline: direct writes to a preallocated file.
class RawFile {
 public:
  /// Prepares to write consecutive blocks of `block_bytes` from `source`.
  RawFile(const std::string& path, std::span<const std::byte> source, std::uint32_t block_bytes)
      : path_(path), source_(source), block_bytes_(block_bytes) {
    file_ = or_exit(disk_.open(path, OpenMode::create_direct));
    or_exit(disk_.allocate(file_, segment_bytes));
    or_exit(disk_.write_zeros(file_, 0, segment_bytes));
    or_exit(disk_.sync(file_));
    if (ring_.open(64, 128) != 0 || ring_.bind_to_this_thread() != 0) fatal("io_uring is unavailable");
  }
  ~RawFile() {
    ring_.close();
    std::filesystem::remove(path_);
  }
  RawFile(const RawFile&) = delete;
  RawFile& operator=(const RawFile&) = delete;

  void write_next(int flags = 0) {
    ring_.queue({io::TagKind::write, 0, 0}, [&](io_uring_sqe* entry) {
      io_uring_prep_write(entry, static_cast<int>(file_), source_.data() + offset_, block_bytes_, offset_);
      entry->rw_flags = flags;
    });
    offset_ += block_bytes_;
  }
  void sync() {
    ring_.queue({io::TagKind::sync, 0, 0}, [&](io_uring_sqe* entry) {
      io_uring_prep_fsync(entry, static_cast<int>(file_), IORING_FSYNC_DATASYNC);
    });
  }
  /// Waits for completions and adds them to `writes` and `syncs`.
  void wait() {
    ring_.submit_and_sleep(-1);
    ring_.reap([this](const io::RingCompletion& completion) {
      const bool wrote = completion.tag.kind == io::TagKind::write;
      if (completion.result != (wrote ? static_cast<std::int32_t>(block_bytes_) : 0))
        fatal("cannot write or sync the baseline file");
      ++(wrote ? writes : syncs);
    });
  }

  std::uint32_t writes = 0;
  std::uint32_t syncs = 0;

 private:
  std::string path_;
  PosixDisk disk_;
  FileId file_ = FileId::none;
  std::span<const std::byte> source_;
  std::uint32_t block_bytes_;
  std::uint64_t offset_ = 0;
  io::IoUring ring_;
};

}  // namespace

struct DurableLoad::Blocks {
  std::uint32_t block_bytes;
  std::vector<OwnedBatch> batches;
  AlignedBuffer bytes;  ///< The same payloads, for the baseline that writes to a plain file.
};

DurableLoad::DurableLoad(std::uint32_t block_bytes, std::uint32_t blocks)
    : blocks_(std::make_unique<Blocks>(block_bytes, std::vector<OwnedBatch>(),
                                       AlignedBuffer(std::size_t{block_bytes} * blocks))) {
  BatchMaker maker(1);
  for (std::uint32_t i = 0; i < blocks; ++i) {
    blocks_->batches.push_back(maker.make(lengths_for(block_bytes)));
    const auto payload = blocks_->batches.back().view().payload;
    std::memcpy(blocks_->bytes.data() + std::size_t{block_bytes} * i, payload.data(),
                std::min<std::size_t>(payload.size(), block_bytes));
  }
  const std::uint32_t made_bytes = block_total_bytes(blocks_->batches.front().header.payload_bytes);
  if (made_bytes != block_bytes) fatal(fmt::format("test block has {} bytes, expected {}", made_bytes, block_bytes));
}

DurableLoad::~DurableLoad() = default;

double DurableLoad::bytes() const {
  return static_cast<double>(blocks_->block_bytes) * static_cast<double>(blocks_->batches.size());
}

double DurableLoad::journal_seconds(const std::string& directory) const {
  FreshJournal journal(directory + "/journal");
  JournalWriter& writer = journal.writer();
  std::size_t appended = 0;
  const std::int64_t began_ns = SystemClock{}.steady_ns();
  while (writer.durable_index() < blocks_->batches.size()) {
    if (appended < blocks_->batches.size() && writer.can_append()) {
      writer.append(blocks_->batches[appended++].view());
      journal.poll_once();
    } else {
      journal.poll_or_wait();
    }
  }
  const double seconds = seconds_since(began_ns);
  journal.check(blocks_->batches);
  return seconds;
}

double DurableLoad::raw_seconds(const std::string& directory) const {
  RawFile file(directory + "/raw", blocks_->bytes.span(), blocks_->block_bytes);
  const auto blocks = static_cast<std::uint32_t>(blocks_->batches.size());
  std::uint32_t submitted = 0;
  std::uint32_t durable = 0;
  std::uint32_t covered = 0;  // Number of writes that are durable once the latest sync completes.
  std::uint32_t syncs = 0;
  const std::int64_t began_ns = SystemClock{}.steady_ns();
  while (durable < blocks) {
    for (; submitted < blocks && submitted - durable < in_flight; ++submitted) file.write_next();
    if (syncs == file.syncs && file.writes > durable) {
      covered = file.writes;
      ++syncs;
      file.sync();
    }
    file.wait();
    if (file.syncs == syncs) durable = covered;
  }
  return seconds_since(began_ns);
}

Histogram DurableLoad::journal_latency_ns(const std::string& directory) const {
  FreshJournal journal(directory + "/journal");
  JournalWriter& writer = journal.writer();
  Histogram latency_ns;
  for (const OwnedBatch& batch : blocks_->batches) {
    while (!writer.can_append()) journal.poll_or_wait();
    const std::int64_t began_ns = SystemClock{}.steady_ns();
    writer.append(batch.view());
    while (writer.durable_index() < batch.header.index) journal.poll_or_wait();
    latency_ns.add(static_cast<std::uint64_t>(SystemClock{}.steady_ns() - began_ns));
  }
  journal.check(blocks_->batches);
  return latency_ns;
}

Histogram DurableLoad::raw_latency_ns(const std::string& directory) const {
  RawFile file(directory + "/raw", blocks_->bytes.span(), blocks_->block_bytes);
  Histogram latency_ns;
  for (std::uint32_t i = 1; i <= blocks_->batches.size(); ++i) {
    const std::int64_t began_ns = SystemClock{}.steady_ns();
    file.write_next();
    while (file.writes < i) file.wait();
    file.sync();
    while (file.syncs < i) file.wait();
    latency_ns.add(static_cast<std::uint64_t>(SystemClock{}.steady_ns() - began_ns));
  }
  return latency_ns;
}

Histogram DurableLoad::dsync_latency_ns(const std::string& directory) const {
  RawFile file(directory + "/raw", blocks_->bytes.span(), blocks_->block_bytes);
  Histogram latency_ns;
  for (std::uint32_t i = 1; i <= blocks_->batches.size(); ++i) {
    const std::int64_t began_ns = SystemClock{}.steady_ns();
    file.write_next(RWF_DSYNC);
    while (file.writes < i) file.wait();
    latency_ns.add(static_cast<std::uint64_t>(SystemClock{}.steady_ns() - began_ns));
  }
  return latency_ns;
}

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
