// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Writes the lines that actors log with Context::log() to a file. Lines from different threads interleave; `sort -n`
/// restores journal order. The first disk error is logged and stops this log, but not the node.
///
/// Each thread that runs actors must use its own sink. counters() is thread-safe. Other calls are for the owning
/// thread.

#include <chrono>
#include <cstdint>
#include <deque>
#include <memory>
#include <string>

#include "lockstep/detail/log_sink.hpp"
#include "runtime/log/record_log.hpp"

namespace lockstep {

class ActorLog {
 public:
  /// Opens the log for `executors` threads. A running node passes WhenFull::drop, so that logging never blocks an
  /// actor. Journal replay passes WhenFull::block, so that no line is lost.
  [[nodiscard]] static Result<std::unique_ptr<ActorLog>> open(
      const std::string& path, std::uint32_t executors, RecordLogOptions::WhenFull when_full,
      RecordLogOptions::Writer writer = RecordLogOptions::Writer::automatic);

  [[nodiscard]] LogSink& sink(std::uint32_t executor) { return sinks_[executor]; }
  [[nodiscard]] RecordLogCounters counters() const { return log_->counters(); }
  [[nodiscard]] bool failed() const { return log_->failed(); }
  [[nodiscard]] bool has_reopening_failed() const { return log_->has_reopening_failed(); }
  void reopen() { log_->reopen(); }
  /// Flushes and closes the log. All threads that run actors must have stopped.
  [[nodiscard]] Result<void> close() { return log_->close(); }
  /// Like close(), but logs errors instead of returning them. If writing to the file still blocks after `limit`, this
  /// call returns and a background thread finishes closing.
  void close_within(std::chrono::milliseconds limit);

 private:
  class Sink final : public LogSink {
   public:
    explicit Sink(RecordLog::Producer& producer) : producer_(producer) {}
    void write(std::string_view line) override {
      // Ignore the result, because RecordLog counts dropped lines itself.
      (void)producer_.append(std::as_bytes(std::span(line)));
    }

   private:
    RecordLog::Producer& producer_;
  };

  explicit ActorLog(std::unique_ptr<RecordLog> log) : log_(std::move(log)) {}

  std::shared_ptr<RecordLog> log_;
  std::deque<Sink> sinks_;
};

}  // namespace lockstep
