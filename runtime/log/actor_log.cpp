// SPDX-License-Identifier: Apache-2.0
#include "runtime/log/actor_log.hpp"

#include <future>
#include <thread>

#include "base/log.hpp"

namespace lockstep {

Result<std::unique_ptr<ActorLog>> ActorLog::open(const std::string& path, std::uint32_t executors,
                                                 RecordLogOptions::WhenFull when_full,
                                                 RecordLogOptions::Writer writer) {
  auto opened = LOCKSTEP_TRY(RecordLog::open({.path = path,
                                              .producers = executors,
                                              .ring_bytes = 1 << 20,
                                              .when_full = when_full,
                                              .longest_sleep_us = 10'000,
                                              .writer = writer}));
  std::unique_ptr<ActorLog> log(new ActorLog(std::move(opened)));
  for (std::uint32_t i = 0; i < executors; ++i) log->sinks_.emplace_back(log->log_->producer(i));
  return log;
}

void ActorLog::close_within(std::chrono::milliseconds limit) {
  std::packaged_task<void()> task([records = log_] { (void)records->close(); });
  const std::future<void> closed = task.get_future();
  std::thread closer(std::move(task));
  if (closed.wait_for(limit) == std::future_status::ready) return closer.join();
  closer.detach();
  log(LogLevel::warning, "log", "the actor log's file is blocked, so its last lines may be lost");
}

}  // namespace lockstep
