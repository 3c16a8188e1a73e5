// SPDX-License-Identifier: Apache-2.0
#include "base/log.hpp"

#include <fcntl.h>
#include <poll.h>
#include <pthread.h>
#include <sys/ioctl.h>
#include <unistd.h>
#include <ext/stdio_sync_filebuf.h>

#include <algorithm>
#include <atomic>
#include <cerrno>
#include <cstdint>
#include <cstdio>
#include <cstdlib>
#include <ctime>
#include <functional>
#include <iostream>
#include <memory>
#include <string_view>
#include <thread>

#include "base/descriptor.hpp"
#include "base/error.hpp"
#include "base/json_text.hpp"
#include "base/text.hpp"

namespace lockstep {

/// OutputQueue passes text to a background thread, which writes it to a file descriptor. If the write blocks, as on a
/// full pipe or a hung file system, only that thread waits. Text that does not fit in the queue, or cannot be written,
/// is dropped and counted.
///
/// The queue is a non-blocking pipe, so all member functions are thread-safe and async-signal-safe. A queue is never
/// destroyed, because its thread may be blocked for ever.
class OutputQueue {
 public:
  /// Starts a thread that writes to `target`. The thread calls `on_write` before and after it writes queued text.
  [[nodiscard]] static Result<OutputQueue*> start(int target, std::function<void()> on_write = [] {});

  /// Queues all of `text`, or drops it. The last quarter of the queue is a reserve.
  void push(std::string_view text, bool may_use_reserve = false);
  /// Waits until the queued text is written, for at most one second.
  void flush() const;

  /// Returns a non-blocking descriptor that appends to the queue.
  [[nodiscard]] int descriptor() const { return pipe_[1]; }
  [[nodiscard]] std::uint64_t dropped_lines() const { return dropped_lines_.load(std::memory_order_relaxed); }
  /// Returns true if the last write to the target failed.
  [[nodiscard]] bool is_failing() const { return is_failing_.load(std::memory_order_relaxed); }

 private:
  OutputQueue() = default;
  [[noreturn]] void run(int target, const std::function<void()>& on_write);
  [[nodiscard]] std::size_t queued_bytes() const;

  int pipe_[2] = {-1, -1};
  std::size_t capacity_bytes_ = 0;
  // Lets flush() wait for text that has left the pipe but is not written yet. Sequentially consistent.
  std::atomic<bool> is_writing_{false};
  std::atomic<bool> is_failing_{false};
  std::atomic<std::uint64_t> dropped_lines_{0};
};

namespace {

void await_descriptor(int descriptor, short event) {
  pollfd polled{descriptor, event, 0};
  ::poll(&polled, 1, -1);
}

bool write_whole_line(int target, std::string_view line) {
  while (!line.empty()) {
    const ssize_t written = ::write(target, line.data(), line.size());
    if (written > 0)
      line.remove_prefix(static_cast<std::size_t>(written));
    else if (written < 0 && (errno == EAGAIN || errno == EINTR))
      await_descriptor(target, POLLOUT);
    else
      return false;
  }
  return true;
}

}  // namespace

Result<OutputQueue*> OutputQueue::start(int target, std::function<void()> on_write) {
  std::unique_ptr<OutputQueue> queue(new OutputQueue);
  if (::pipe2(queue->pipe_, O_NONBLOCK | O_CLOEXEC) != 0) return system_failure("create", "the log queue", errno);
  ::fcntl(queue->descriptor(), F_SETPIPE_SZ, 512 << 10);  // If the host forbids this size, the default size remains.
  queue->capacity_bytes_ = static_cast<std::size_t>(std::max(4096, ::fcntl(queue->descriptor(), F_GETPIPE_SZ)));
  std::thread(&OutputQueue::run, queue.get(), target, std::move(on_write)).detach();
  return queue.release();
}

std::size_t OutputQueue::queued_bytes() const {
  int bytes = 0;
  ::ioctl(pipe_[0], FIONREAD, &bytes);
  return static_cast<std::size_t>(bytes);
}

void OutputQueue::push(std::string_view text, bool may_use_reserve) {
  // Check for space first, because a nearly full pipe would accept only part of a long line. Count on only half of the
  // capacity, because the kernel may leave each page of a pipe half empty.
  const std::size_t usable_bytes = capacity_bytes_ / 2;
  const bool fits = queued_bytes() + text.size() <= (may_use_reserve ? usable_bytes : usable_bytes / 4 * 3);
  if (!fits || ::write(descriptor(), text.data(), text.size()) != std::ssize(text))
    dropped_lines_.fetch_add(static_cast<std::uint64_t>(std::ranges::count(text, '\n')), std::memory_order_relaxed);
}

void OutputQueue::flush() const {
  constexpr int limit_ms = 1000, pause_ms = 2;
  for (int ms = 0; ms < limit_ms && (queued_bytes() != 0 || is_writing_.load()); ms += pause_ms)
    ::poll(nullptr, 0, pause_ms);
}

void OutputQueue::run(int target, const std::function<void()>& on_write) {
  pthread_setname_np(pthread_self(), "log");
  const auto buffer = std::make_unique_for_overwrite<char[]>(capacity_bytes_);
  for (;;) {
    await_descriptor(pipe_[0], POLLIN);
    is_writing_.store(true);
    const ssize_t bytes = std::max<ssize_t>(0, ::read(pipe_[0], buffer.get(), capacity_bytes_));
    on_write();
    // One write per line keeps lines whole if other processes share the target.
    for (std::string_view rest(buffer.get(), static_cast<std::size_t>(bytes)); !rest.empty();) {
      const std::string_view line = rest.substr(0, std::min(rest.find('\n'), rest.size()) + 1);
      is_failing_.store(!write_whole_line(target, line), std::memory_order_relaxed);
      if (is_failing()) dropped_lines_.fetch_add(1, std::memory_order_relaxed);
      rest.remove_prefix(line.size());
    }
    on_write();
    is_writing_.store(false);
  }
}

namespace {

// Only start_log() writes these variables.
LogLevel lowest_log_level = LogLevel::info;
LogFormat log_format = LogFormat::text;
OutputQueue* stdout_queue = nullptr;
OutputQueue* stderr_queue = nullptr;
OutputQueue* log_file_queue = nullptr;

std::atomic<bool> must_reopen_log{false};       // Relaxed: the flag publishes no data.
std::atomic<bool> log_reopening_failed{false};  // Relaxed: it publishes no data.

OutputQueue* log_queue() {
  return log_file_queue != nullptr ? log_file_queue : stderr_queue;
}

std::string log_timestamp() {
  timespec now{};
  clock_gettime(CLOCK_REALTIME, &now);
  tm utc{};
  gmtime_r(&now.tv_sec, &utc);
  char stamp[32];
  const std::size_t length = std::strftime(stamp, sizeof stamp, "%Y-%m-%dT%H:%M:%S", &utc);
  return fmt::format("{}.{:03}Z", std::string_view(stamp, length), now.tv_nsec / 1'000'000);
}

std::string log_entry_text(LogLevel level, std::string_view subject, std::string_view text) {
  constexpr const char* level_names[] = {"debug", "info", "warning", "error"};
  const char* const name = level_names[static_cast<int>(level)];
  if (log_format == LogFormat::text)
    return fmt::format("{} {} {}: {}\n", log_timestamp(), name, subject, escape_controls(text));
  return json_text({{"time", log_timestamp()}, {"level", name}, {"subject", subject}, {"message", text}}) + "\n";
}

/// Logs the number of dropped lines once the log is writable again. Runs on the thread of log_queue().
void report_dropped_lines() {
  static std::uint64_t reported = 0;
  const std::uint64_t dropped = log_queue()->dropped_lines();
  if (dropped == reported || log_queue()->is_failing()) return;
  log(LogLevel::warning, "log", "dropped {} because the log could not be written",
      pluralize(dropped - reported, "line"));
  reported = dropped;
}

Result<Descriptor> open_log_file(const std::string& path) {
  Descriptor file(::open(path.c_str(), O_WRONLY | O_APPEND | O_CREAT | O_NONBLOCK | O_NOCTTY | O_CLOEXEC, 0600));
  if (!file.is_open()) return system_failure("open the log file", path, errno);
  return file;
}

Result<OutputQueue*> start_log_file(const std::string& path) {
  const int target = LOCKSTEP_TRY(open_log_file(path)).release();
  return OutputQueue::start(target, [target, path] {
    report_dropped_lines();
    if (!must_reopen_log.exchange(false, std::memory_order_relaxed)) return;
    const auto file = open_log_file(path);
    log_reopening_failed.store(!file, std::memory_order_relaxed);
    if (file)
      ::dup3(file->get(), target, O_CLOEXEC);
    else
      log(LogLevel::error, "log", "{}; logging continues in the old file", file.error().message);
  });
}

/// Returns a FILE that writes to `queue`. Writes report success even if the text is dropped, so that a handler that
/// prints behaves the same on every replica.
std::FILE* queued_stream(OutputQueue* queue, int buffering) {
  cookie_io_functions_t functions{};
  functions.write = [](void* to, const char* text, std::size_t bytes) {
    static_cast<OutputQueue*>(to)->push({text, bytes});
    return static_cast<ssize_t>(bytes);
  };
  std::FILE* const stream = ::fopencookie(queue, "w", functions);
  std::setvbuf(stream, nullptr, buffering, 0);
  return stream;
}

void queue_standard_streams() {
  std::fflush(stdout);
  stdout = queued_stream(stdout_queue, _IOLBF);
  stderr = queued_stream(stderr_queue, _IONBF);
  std::cout.rdbuf(new __gnu_cxx::stdio_sync_filebuf<char>(stdout));
  std::cerr.rdbuf(new __gnu_cxx::stdio_sync_filebuf<char>(stderr));
  std::clog.rdbuf(std::cerr.rdbuf());
}

void write_entry(LogLevel level, std::string_view subject, std::string_view text, bool may_use_reserve) {
  if (level < lowest_log_level) return;
  const std::string entry = log_entry_text(level, subject, text);
  if (log_queue() != nullptr) return log_queue()->push(entry, may_use_reserve);
  [[maybe_unused]] const auto written = ::write(STDERR_FILENO, entry.data(), entry.size());
}

}  // namespace

void log_line(LogLevel level, std::string_view subject, std::string_view text) {
  write_entry(level, subject, text, /*may_use_reserve=*/false);
}

void log_with_reserve(std::string_view subject, std::string_view text) {
  write_entry(LogLevel::info, subject, text, /*may_use_reserve=*/true);
}

Result<void> start_log(LogLevel level, LogFormat format, const std::string& path) {
  lowest_log_level = level;
  log_format = format;
  std::atexit(flush_log);
  if (!path.empty()) log_file_queue = LOCKSTEP_TRY(start_log_file(path));
  stdout_queue = LOCKSTEP_TRY(OutputQueue::start(STDOUT_FILENO));
  stderr_queue = LOCKSTEP_TRY(OutputQueue::start(STDERR_FILENO, [] {
    if (log_file_queue == nullptr) report_dropped_lines();
  }));
  queue_standard_streams();
  return {};
}

bool has_log_reopening_failed() {
  return log_reopening_failed.load(std::memory_order_relaxed);
}

void reopen_log() {
  must_reopen_log.store(true, std::memory_order_relaxed);
}

void flush_log() {
  for (const OutputQueue* queue : {log_file_queue, stderr_queue, stdout_queue})
    if (queue != nullptr) queue->flush();
}

int crash_report_descriptor() {
  return stderr_queue != nullptr ? stderr_queue->descriptor() : STDERR_FILENO;
}

std::uint64_t dropped_log_lines() {
  std::uint64_t lines = 0;
  for (const OutputQueue* queue : {log_file_queue, stderr_queue, stdout_queue})
    if (queue != nullptr) lines += queue->dropped_lines();
  return lines;
}

}  // namespace lockstep
