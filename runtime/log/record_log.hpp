// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Asynchronous file log for records such as audit trails and debug lines. Each producer thread copies records into its
/// own ring. A writer thread drains the rings and writes in batches.
///
///     thread A ─▶ Producer 0: ring ─┐
///     thread B ─▶ Producer 1: ring ─┴─▶ writer thread: batch ─▶ pwrite(2), or io_uring ─▶ file
///
/// Records are written back to back, without separators, and are ordered only per producer. They are guaranteed to be
/// in the file only after flush(), and durable only with the `sync` option. Dropped records are counted. A disk error
/// is logged once and fails all later append(), flush() and close() calls. The file then holds a prefix of the data.
///
/// Call append() only on the producer's thread. flush() is thread-safe. Close or destroy the log only after other
/// threads have stopped using it.

#include <atomic>
#include <condition_variable>
#include <cstring>
#include <memory>
#include <mutex>
#include <optional>
#include <span>
#include <string>
#include <thread>
#include <vector>

#include "base/cpu.hpp"
#include "base/descriptor.hpp"
#include "base/error.hpp"
#include "base/metrics.hpp"
#include "runtime/log/log_writer.hpp"
#include "runtime/ring/byte_ring.hpp"

namespace lockstep {

struct RecordLogOptions {
  /// Output backend. `blocking` uses less CPU, because io_uring passes buffered writes to kernel worker threads.
  /// `automatic` uses io_uring if it is available.
  enum class Writer : std::uint8_t { blocking, uring, automatic };
  /// Behaviour of append() when the ring is full.
  enum class WhenFull : std::uint8_t { block, drop };

  std::string path = {};        ///< The log file. It is created if missing, otherwise appended to.
  std::uint32_t producers = 1;  ///< Number of appending threads.
  /// Size of each producer thread's queue, rounded up to a power of two. 8 MiB absorbs a 50 ms writer stall at one
  /// million 128-byte records per second. The maximum record size is ring_bytes / 2 - 8.
  std::size_t ring_bytes = 8 << 20;
  std::uint32_t batch_records = 256;     ///< Maximum records per write.
  std::uint32_t batch_bytes = 64 << 10;  ///< Maximum bytes per write.
  WhenFull when_full = WhenFull::block;
  bool sync = false;                       ///< Sync the file in flush() and close().
  std::uint32_t longest_sleep_us = 1'000;  ///< Maximum polling interval of an idle writer.
  Writer writer = Writer::blocking;
  int sqpoll_cpu = -1;                ///< CPU for the io_uring SQPOLL thread, or -1 to disable it.
  std::uint32_t sqpoll_idle_ms = 10;  ///< Idle time before the SQPOLL thread sleeps.
  bool sqpoll_forced = false;         ///< Allow SQPOLL even if its thread must share a CPU.
};

/// Sums over all producers, since open().
struct RecordLogCounters {
  std::uint64_t appended_records = 0;
  std::uint64_t dropped_records = 0;  ///< Records lost because the ring was full or they were too long.
  std::uint64_t stalls = 0;           ///< Appends that blocked on a full ring.
  std::uint64_t longest_stall_ns = 0;
  std::uint64_t written_bytes = 0;
  std::uint64_t writes = 0;
};

class RecordLog {
 public:
  enum class Append : std::uint8_t {
    taken,
    dropped,   ///< The record was discarded because the producer's queue is full.
    too_long,  ///< The record exceeds the maximum size.
    failed,    ///< The log is closed or has failed. flush() returns the error.
  };

  class Producer;

  /// Opens or creates the file and starts the writer thread. Fails with ErrorCode::busy if the file is locked.
  [[nodiscard]] static Result<std::unique_ptr<RecordLog>> open(const RecordLogOptions& options);

  /// Uses the caller's file and writer. `end` is the current file size.
  RecordLog(const RecordLogOptions& options, Descriptor file, std::uint64_t end, std::unique_ptr<LogWriter> writer);
  RecordLog(const RecordLog&) = delete;
  RecordLog& operator=(const RecordLog&) = delete;
  ~RecordLog();

  /// Requires index < options.producers. Each producer must be used by only one thread.
  [[nodiscard]] Producer& producer(std::uint32_t index) { return *producers_[index]; }

  /// Blocks until every record whose append() happened before this call is written.
  [[nodiscard]] Result<void> flush();
  /// Flushes the log and rejects further appends. Idempotent.
  [[nodiscard]] Result<void> close();

  /// Asks the writer thread to open the path again, after the file was renamed or truncated. If that fails, the old
  /// file stays in use. Thread-safe.
  void reopen() { must_reopen_.store(true, std::memory_order_relaxed); }

  /// Returns the current totals. Thread-safe.
  [[nodiscard]] RecordLogCounters counters() const;
  [[nodiscard]] bool failed() const { return state_.load(std::memory_order_acquire) == State::failed; }
  /// Returns true if the latest reopen() has failed, so that the old file is still in use.
  [[nodiscard]] bool has_reopening_failed() const { return reopening_failed_.load(std::memory_order_relaxed); }

 private:
  enum class State : std::uint32_t { open, failed, closed };

  void run();
  [[nodiscard]] Result<void> switch_file();
  bool gather(std::size_t bytes_per_producer);
  [[nodiscard]] bool copy(std::span<const std::byte> record);
  void write_gathered();
  void finish_flush(std::uint64_t wanted);
  void sleep(std::uint64_t flushed);
  void wake();
  void fail_with(const char* operation, int error);

  RecordLogOptions options_;
  Descriptor file_;
  std::uint64_t start_;
  std::unique_ptr<LogWriter> writer_;
  std::vector<std::unique_ptr<Producer>> producers_;

  // Writer thread state.
  std::span<std::byte> buffer_;  ///< Current write buffer.
  std::size_t gathered_bytes_ = 0;
  std::uint32_t gathered_records_ = 0;
  std::int64_t sleep_ns_ = 0;
  Counter writes_;
  Counter written_bytes_;

  // Changes once, to closed or failed. The release store publishes error_ and pairs with the acquire in append().
  alignas(cache_line_bytes) std::atomic<State> state_{State::open};
  // The writer thread sets asleep_, rechecks flush_wanted_ and stop_, then sleeps. To wake it, another thread sets one
  // of those two fields and then clears asleep_. Sequential consistency prevents a lost wakeup.
  alignas(cache_line_bytes) std::atomic<std::uint32_t> asleep_{0};
  std::atomic<std::uint64_t> flush_wanted_{0};
  std::atomic<bool> stop_{false};
  std::atomic<bool> must_reopen_{false};       // Relaxed: the flag publishes no data.
  std::atomic<bool> reopening_failed_{false};  // Likewise.

  std::mutex mutex_;  // Guards flushed_, error_ and closed_.
  std::condition_variable changed_;
  std::uint64_t flushed_ = 0;
  std::optional<Error> error_;
  bool closed_ = false;
  std::thread thread_;
};

/// Per-thread handle for appending records.
class alignas(cache_line_bytes) RecordLog::Producer {
 public:
  Producer(RecordLog& log, std::size_t ring_bytes, bool drops) : log_(log), drops_(drops), ring_(ring_bytes) {}

  /// Copies the record into this producer's queue for the writer thread. Needs no allocation, lock or system call
  /// unless the queue is full. An empty record is accepted and ignored.
  [[nodiscard]] Append append(std::span<const std::byte> record) {
    // Pairs with the release stores in close() and fail_with().
    if (log_.state_.load(std::memory_order_acquire) != State::open) [[unlikely]]
      return Append::failed;
    if (record.empty()) [[unlikely]]
      return Append::taken;
    const std::span<std::byte> frame = ring_.claim(record.size());
    if (frame.empty()) [[unlikely]]
      return append_to_full_ring(record);
    put(record, frame);
    return Append::taken;
  }

 private:
  friend class RecordLog;

  void put(std::span<const std::byte> record, std::span<std::byte> frame) {
    std::memcpy(frame.data(), record.data(), record.size());
    ring_.publish();
    appended_records_.add();
  }
  [[nodiscard]] Append append_to_full_ring(std::span<const std::byte> record);
  [[nodiscard]] std::span<std::byte> wait_for_capacity(std::size_t bytes);

  RecordLog& log_;
  bool drops_;
  Counter appended_records_;
  Counter dropped_records_;
  Counter stalls_;
  Counter longest_stall_ns_;
  ByteRing ring_;
};

}  // namespace lockstep
