// SPDX-License-Identifier: Apache-2.0
#include "base/log.hpp"

#include <fcntl.h>
#include <unistd.h>
#include <ext/stdio_sync_filebuf.h>

#include <atomic>
#include <cerrno>
#include <cstdio>
#include <cstdlib>
#include <ctime>
#include <iostream>

#include "base/decimal.hpp"
#include "base/descriptor.hpp"
#include "base/json_text.hpp"
#include "base/output_queue.hpp"
#include "base/system_error.hpp"

namespace lockstep {
namespace {

// Only start_log() writes these variables.
LogLevel lowest_log_level = LogLevel::info;
LogFormat log_format = LogFormat::text;
OutputQueue* stdout_queue = nullptr;
OutputQueue* stderr_queue = nullptr;
OutputQueue* log_file_queue = nullptr;

std::atomic<bool> must_reopen_log{false};  // Relaxed: the flag publishes no data.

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
  if (log_format == LogFormat::text) return fmt::format("{} {} {}: {}\n", log_timestamp(), name, subject, text);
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
  Descriptor file(::open(path.c_str(), O_WRONLY | O_APPEND | O_CREAT | O_NONBLOCK | O_NOCTTY | O_CLOEXEC, 0640));
  if (!file.is_open()) return system_failure("open the log file", path, errno);
  return file;
}

Result<OutputQueue*> start_log_file(const std::string& path) {
  const int target = LOCKSTEP_TRY(open_log_file(path)).release();
  return OutputQueue::start(target, [target, path] {
    report_dropped_lines();
    if (!must_reopen_log.exchange(false, std::memory_order_relaxed)) return;
    if (const auto file = open_log_file(path))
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

}  // namespace

void log_line(LogLevel level, std::string_view subject, std::string_view text) {
  if (level < lowest_log_level) return;
  const std::string entry = log_entry_text(level, subject, text);
  if (log_queue() != nullptr) return log_queue()->push(entry);
  [[maybe_unused]] const auto written = ::write(STDERR_FILENO, entry.data(), entry.size());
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
