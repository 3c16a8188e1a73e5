// SPDX-License-Identifier: Apache-2.0
#include "runtime/log/record_log.hpp"

#include <fcntl.h>
#include <fmt/format.h>
#include <pthread.h>
#include <sched.h>
#include <sys/file.h>
#include <sys/stat.h>
#include <unistd.h>

#include <algorithm>
#include <cerrno>
#include <chrono>

#include "base/cpu.hpp"
#include "base/error.hpp"
#include "base/futex.hpp"
#include "base/log.hpp"
#include "runtime/log/log_writer.hpp"

namespace lockstep {
namespace {

/// How long the writer thread first sleeps when idle. The time doubles with each sleep, up to longest_sleep_us.
constexpr std::int64_t shortest_sleep_ns = 50'000;

Result<void> check(const RecordLogOptions& options) {
  const auto reject = [&](std::string_view what) {
    return fail(ErrorCode::usage, fmt::format("record log {}: {}", options.path, what));
  };
  if (options.path.empty()) return fail(ErrorCode::usage, "a record log needs a path");
  if (options.producers == 0) return reject("producers must be at least 1");
  if (options.ring_bytes > ByteRing::max_capacity_bytes) return reject("ring_bytes must not exceed 2 GiB");
  if (options.batch_records == 0) return reject("batch_records must be at least 1");
  if (options.batch_bytes == 0) return reject("batch_bytes must be at least 1");
  if (options.sqpoll_cpu >= 0 && options.writer != RecordLogOptions::Writer::uring)
    return reject("sqpoll_cpu requires the io_uring writer");
  if (options.sqpoll_cpu >= 0 && options.sqpoll_idle_ms == 0) return reject("sqpoll_idle_ms must be at least 1");
  return {};
}

Result<std::unique_ptr<LogWriter>> make_writer(const RecordLogOptions& options, int fd, std::uint64_t end) {
  if (options.writer == RecordLogOptions::Writer::blocking)
    return std::make_unique<BlockingLogWriter>(fd, end, options.batch_bytes);
  UringLogWriter::Options uring{.buffer_bytes = options.batch_bytes};
  if (options.sqpoll_cpu >= 0) {
    if (!options.sqpoll_forced) {
      const std::size_t busy_threads = std::size_t{options.producers} + 1;
      LOCKSTEP_TRY(check_polling_cpu(options.sqpoll_cpu, affinity_cpus(), busy_threads));
    }
    uring.poller = {.cpu = options.sqpoll_cpu, .idle_ms = options.sqpoll_idle_ms};
  }
  auto writer = UringLogWriter::open(fd, end, uring);
  if (writer || options.writer == RecordLogOptions::Writer::uring) return writer;

  log(LogLevel::warning, "log", "{} is written with blocking writes: {}", options.path, writer.error().message);
  return std::make_unique<BlockingLogWriter>(fd, end, options.batch_bytes);
}

/// Opens and exclusively locks the file. Returns its descriptor and size.
Result<std::pair<Descriptor, std::uint64_t>> open_file(const std::string& path) {
  Descriptor file(::open(path.c_str(), O_WRONLY | O_CREAT | O_CLOEXEC, 0600));
  if (!file.is_open()) return system_failure("open", path, errno);
  if (::flock(file.get(), LOCK_EX | LOCK_NB) != 0) return system_failure("lock", path, errno);
  struct stat status{};
  if (::fstat(file.get(), &status) != 0) return system_failure("stat", path, errno);
  return std::pair{std::move(file), static_cast<std::uint64_t>(status.st_size)};
}

}  // namespace

Result<std::unique_ptr<RecordLog>> RecordLog::open(const RecordLogOptions& options) {
  LOCKSTEP_TRY(check(options));
  auto opened = LOCKSTEP_TRY(open_file(options.path));
  auto& [file, end] = opened;
  auto writer = make_writer(options, file.get(), end);
  if (!writer) return fail(writer.error().code, fmt::format("record log {}: {}", options.path, writer.error().message));
  return std::make_unique<RecordLog>(options, std::move(file), end, std::move(*writer));
}

RecordLog::RecordLog(const RecordLogOptions& options, Descriptor file, std::uint64_t end,
                     std::unique_ptr<LogWriter> writer)
    : options_(options), file_(std::move(file)), start_(end), writer_(std::move(writer)) {
  for (std::uint32_t i = 0; i < options.producers; ++i)
    producers_.push_back(
        std::make_unique<Producer>(*this, options.ring_bytes, options.when_full == RecordLogOptions::WhenFull::drop));
  thread_ = std::thread([this] {
    pthread_setname_np(pthread_self(), "record-log");
    run();
  });
}

RecordLog::~RecordLog() {
  (void)close();  // Any error has already been logged.
}

Result<void> RecordLog::flush() {
  std::unique_lock lock(mutex_);
  if (!error_ && !closed_) {
    const std::uint64_t wanted = flush_wanted_.fetch_add(1, std::memory_order_seq_cst) + 1;
    wake();
    changed_.wait(lock, [&] { return flushed_ >= wanted || error_; });
  }
  if (error_) return std::unexpected(*error_);
  return {};
}

Result<void> RecordLog::close() {
  auto flushed = flush();
  if (!thread_.joinable()) return flushed;
  stop_.store(true, std::memory_order_seq_cst);
  wake();
  thread_.join();
  State open = State::open;
  state_.compare_exchange_strong(open, State::closed, std::memory_order_release);  // Pairs with append().
  const std::lock_guard lock(mutex_);
  closed_ = true;
  writer_.reset();
  // Closing may not release the lock, because io_uring can refer to the file after a write has completed. See flock(2).
  ::flock(file_.get(), LOCK_UN);
  file_.reset();
  return flushed;
}

RecordLogCounters RecordLog::counters() const {
  RecordLogCounters sum;
  for (const auto& producer : producers_) {
    sum.appended_records += producer->appended_records_.value();
    sum.dropped_records += producer->dropped_records_.value();
    sum.stalls += producer->stalls_.value();
    sum.longest_stall_ns = std::max(sum.longest_stall_ns, producer->longest_stall_ns_.value());
  }
  sum.written_bytes = written_bytes_.value();
  sum.writes = writes_.value();
  return sum;
}

// The following functions run on the writer thread.

void RecordLog::run() {
  if (const int error = writer_->bind(); error != 0) return fail_with("enable io_uring for", error);
  std::uint64_t flushed = 0;
  while (!stop_.load(std::memory_order_acquire)) {
    if (must_reopen_.load(std::memory_order_relaxed)) {
      const auto switched = switch_file();
      reopening_failed_.store(!switched, std::memory_order_relaxed);
      if (!switched) {
        ::flock(file_.get(), LOCK_EX | LOCK_NB);  // switch_file() has unlocked the old file.
        log(LogLevel::error, "log", "{}; the old file stays in use", switched.error().message);
      }
    }
    // Pairs with flush(), so records appended before the flush are visible below.
    const std::uint64_t wanted = flush_wanted_.load(std::memory_order_acquire);
    const bool flushing = wanted != flushed;
    // When flushing, read up to each ring's capacity. That covers every record appended before flush().
    const bool worked = gather(flushing ? producers_.front()->ring_.capacity_bytes() : options_.batch_bytes);
    if (flushing || !worked) write_gathered();
    writer_->poll();
    if (flushing) writer_->finish();
    written_bytes_.set(writer_->written_end() - start_);
    if (const int error = writer_->error(); error != 0) return fail_with("write", error);
    if (flushing) {
      if (options_.sync && ::fdatasync(file_.get()) != 0) return fail_with("sync", errno);
      finish_flush(wanted);
      flushed = wanted;
    } else if (worked) {
      sleep_ns_ = shortest_sleep_ns;
    } else {
      sleep(flushed);
    }
  }
}

Result<void> RecordLog::switch_file() {
  must_reopen_.store(false, std::memory_order_relaxed);
  write_gathered();
  writer_->finish();
  if (writer_->error() != 0) return {};  // run() reports the error.
  ::flock(file_.get(), LOCK_UN);         // Unlock first, because open_file() may open and lock this same file.
  auto [file, end] = LOCKSTEP_TRY(open_file(options_.path));
  auto writer = LOCKSTEP_TRY(make_writer(options_, file.get(), end));
  if (const int error = writer->bind(); error != 0) return system_failure("enable io_uring for", options_.path, error);
  // Adjust start_, so that written_bytes_ keeps counting across files. Unsigned wraparound is harmless here.
  start_ += end - writer_->written_end();
  writer_ = std::move(writer);
  file_ = std::move(file);
  return {};
}

/// Moves records from each producer's queue to the writer, up to `bytes_per_producer`. Returns true if there were any.
bool RecordLog::gather(std::size_t bytes_per_producer) {
  bool any = false;
  for (const auto& producer : producers_) {
    ByteRing& ring = producer->ring_;
    std::size_t taken = 0;
    while (taken < bytes_per_producer) {
      const std::span<const std::byte> record = ring.peek();
      if (record.empty() || !copy(record)) break;
      taken += record.size();
      ring.release();
      if (gathered_records_ < options_.batch_records) continue;
      ring.flush();  // Free space for the producer before writing.
      write_gathered();
    }
    ring.flush();
    any = any || taken != 0;
  }
  return any;
}

/// Copies a record into the write buffers. Returns false if the writer has failed.
bool RecordLog::copy(std::span<const std::byte> record) {
  while (!record.empty()) {
    if (gathered_bytes_ == buffer_.size()) write_gathered();
    if (buffer_.empty()) buffer_ = writer_->buffer();
    if (buffer_.empty()) return false;
    const std::size_t count = std::min(record.size(), buffer_.size() - gathered_bytes_);
    std::memcpy(buffer_.data() + gathered_bytes_, record.data(), count);
    gathered_bytes_ += count;
    record = record.subspan(count);
  }
  ++gathered_records_;
  return true;
}

void RecordLog::write_gathered() {
  if (gathered_bytes_ == 0) return;
  writer_->write(gathered_bytes_);
  writes_.add();
  buffer_ = {};
  gathered_bytes_ = 0;
  gathered_records_ = 0;
}

void RecordLog::finish_flush(std::uint64_t wanted) {
  const std::lock_guard lock(mutex_);
  flushed_ = wanted;
  changed_.notify_all();
}

void RecordLog::sleep(std::uint64_t flushed) {
  asleep_.store(1, std::memory_order_seq_cst);
  if (flush_wanted_.load(std::memory_order_seq_cst) == flushed && !stop_.load(std::memory_order_seq_cst))
    futex_wait(asleep_, 1, sleep_ns_);
  asleep_.store(0, std::memory_order_relaxed);
  const std::int64_t longest_ns = std::int64_t{options_.longest_sleep_us} * 1000;
  sleep_ns_ = std::max(shortest_sleep_ns, std::min(2 * sleep_ns_, longest_ns));
}

void RecordLog::wake() {
  if (asleep_.exchange(0, std::memory_order_seq_cst) != 0) futex_wake(asleep_);
}

void RecordLog::fail_with(const char* operation, int error) {
  writer_->finish();
  const std::uint64_t end = writer_->written_end();
  // Cut the file at the first unwritten byte, so that it has no holes. Ignore errors: a device cannot be truncated.
  [[maybe_unused]] const int truncated = ::ftruncate(file_.get(), static_cast<off_t>(end));
  Error failure = system_error(operation, options_.path, error);
  failure.message += fmt::format(" (logging has stopped; only the first {} appended bytes were written)", end - start_);
  log(LogLevel::error, "log", "{}", failure.message);
  const std::lock_guard lock(mutex_);
  error_ = std::move(failure);
  state_.store(State::failed, std::memory_order_release);  // Pairs with append() and failed().
  changed_.notify_all();
}

// The following functions run on producer threads.

RecordLog::Append RecordLog::Producer::append_to_full_ring(std::span<const std::byte> record) {
  if (record.size() > ring_.max_frame_bytes()) {
    dropped_records_.add();
    return Append::too_long;
  }
  if (drops_) {
    dropped_records_.add();
    log_.wake();
    return Append::dropped;
  }
  const std::span<std::byte> frame = wait_for_capacity(record.size());
  if (frame.empty()) return Append::failed;
  put(record, frame);
  return Append::taken;
}

/// Blocks until `bytes` can be reserved in the ring. Returns an empty span if the log fails or closes.
std::span<std::byte> RecordLog::Producer::wait_for_capacity(std::size_t bytes) {
  constexpr int spins = 100, yields = 100;
  constexpr auto backoff = std::chrono::microseconds(50);
  const auto began = std::chrono::steady_clock::now();
  std::span<std::byte> frame;
  for (int attempt = 0; frame.empty(); ++attempt) {
    if (log_.state_.load(std::memory_order_acquire) != State::open) return {};
    log_.wake();
    if (attempt < spins) {
      cpu_relax();
    } else if (attempt < spins + yields) {
      sched_yield();
    } else {
      std::this_thread::sleep_for(backoff);  // Unlike yielding, sleeping lets lower-priority threads run.
    }
    frame = ring_.claim(bytes);
  }
  const std::chrono::nanoseconds took = std::chrono::steady_clock::now() - began;
  stalls_.add();
  longest_stall_ns_.set(std::max(longest_stall_ns_.value(), static_cast<std::uint64_t>(took.count())));
  return frame;
}

}  // namespace lockstep
