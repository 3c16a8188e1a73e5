// SPDX-License-Identifier: Apache-2.0
#include "bench/journal_modes/durable.hpp"

#include <fmt/format.h>
#include <sys/uio.h>

#include <algorithm>
#include <cstring>
#include <filesystem>
#include <vector>

#include "base/clock.hpp"
#include "bench/support/fatal.hpp"
#include "journal/disk/posix_disk.hpp"
#include "journal/format/format.hpp"
#include "journal/read/reader.hpp"
#include "journal/testing/batches.hpp"
#include "journal/write/writer.hpp"
#include "runtime/io/reactor.hpp"
#include "runtime/io/uring/io_uring.hpp"

namespace lockstep::bench {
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
    or_exit(disk_.zero_fill(file_, segment_bytes));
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

}  // namespace lockstep::bench
