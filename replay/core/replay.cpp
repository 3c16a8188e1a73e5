// SPDX-License-Identifier: Apache-2.0
#include "replay/core/replay.hpp"

#include <fmt/format.h>

#include <algorithm>
#include <chrono>
#include <memory>
#include <thread>
#include <vector>

#include "base/cpu.hpp"
#include "runtime/core/runner.hpp"
#include "runtime/executor/diagnostics/trap_reporter.hpp"
#include "runtime/executor/executor.hpp"

namespace lockstep {
namespace {

/// Copies batches from the journal into free buffers of the batch pool.
class Feed {
 public:
  Feed(JournalReader& reader, BatchPool& pool, const ReplaySettings& options)
      : reader_(reader),
        pool_(pool),
        last_index_(options.last_index),
        last_(batch_at(options.from)),
        at_end_(last_.index >= options.last_index) {}

  Result<int> poll_once(int max_batches) {
    int fed = 0;
    while (!at_end_ && fed < max_batches && pool_.can_open(last_.index + 1)) {
      const auto batch = LOCKSTEP_TRY(reader_.next());
      if (batch && is_quiet(*batch)) activation_ = LOCKSTEP_TRY(activation_in(*batch));
      if (!batch || activation_) {
        at_end_ = true;
        break;
      }
      LOCKSTEP_TRY(take(*batch));
      ++fed;
      at_end_ = last_.index >= last_index_;
    }
    return fed;
  }

  void stop() { at_end_ = true; }
  [[nodiscard]] bool at_end() const { return at_end_; }
  [[nodiscard]] const BatchHeader& last() const { return last_; }
  [[nodiscard]] std::uint64_t record_bytes() const { return record_bytes_; }
  [[nodiscard]] const std::optional<Activation>& activation() const { return activation_; }

 private:
  Result<void> take(const BatchView& batch) {
    if (batch.payload.size() > pool_.max_batch_bytes())
      return fail(ErrorCode::usage,
                  fmt::format("batch {} has {} bytes, which exceeds the limit of {}; raise max_bytes in [batches]",
                              batch.header->index, batch.payload.size(), pool_.max_batch_bytes()));
    last_ = *batch.header;
    record_bytes_ += last_.payload_bytes;
    pool_.add_committed(batch);
    return {};
  }

  JournalReader& reader_;
  BatchPool& pool_;
  std::uint64_t last_index_;
  BatchHeader last_;
  std::uint64_t record_bytes_ = 0;
  std::optional<Activation> activation_;
  bool at_end_;
};

/// Runs the executors on the calling thread, on threads of their own, or on both.
class ExecutorThreads {
 public:
  ExecutorThreads(Execution& execution, Clock& clock, bool own_threads) : execution_(execution) {
    // Executors wait for each other in every batch, so a thread without a core would stall all of them. The calling
    // thread therefore takes a share unless a core is left for it.
    const std::size_t cores = own_threads ? std::max<std::size_t>(affinity_cpus().size(), 1) : 1;
    std::vector<std::vector<Agent*>> shares(std::min<std::size_t>(cores, execution.executors()));
    for (std::uint32_t i = 0; i < execution.executors(); ++i) shares[i % shares.size()].push_back(&execution.agent(i));
    if (shares.size() == cores) {
      own_agents_ = std::move(shares.back());
      shares.pop_back();
    }
    for (const std::vector<Agent*>& agents : shares)
      runners_.push_back(std::make_unique<Runner>(
          RunnerOptions{.name = fmt::format("executor-{}", runners_.size()), .spin_ns = spin_ns}, clock, nullptr,
          agents));
    Runner::connect_peers(runners_);
    for (auto& runner : runners_) runner->start();
  }

  ~ExecutorThreads() { stop(); }
  ExecutorThreads(const ExecutorThreads&) = delete;
  ExecutorThreads& operator=(const ExecutorThreads&) = delete;

  /// Runs this thread's executors and wakes the others. If there was nothing to do and no new batch was queued (`fed`),
  /// this thread then yields or sleeps. `last` is the newest queued batch.
  void poll_once(bool fed, const BatchHeader& last) {
    bool has_worked = fed || runners_.empty();
    for (Agent* const agent : own_agents_) has_worked |= agent->do_work({}) != 0;
    for (auto& runner : runners_) runner->notify();
    idle_polls_ = has_worked ? 0 : idle_polls_ + 1;
    if (idle_polls_ == 0) return;
    if (!own_agents_.empty() && idle_polls_ < executor_polls_before_sleep) return std::this_thread::yield();
    const std::uint64_t queued_records = (last.index - execution_.pool().executed_by_all()) * last.record_count;
    // Sleep only if the queued batches will probably keep the executors busy for the whole sleep: the batches are
    // large, or this thread has already waited for many polls.
    if (idle_polls_ > polls_before_sleep || queued_records > records_per_sleep * runners_.size()) {
      std::this_thread::sleep_for(idle_sleep);
    } else {
      std::this_thread::yield();
    }
  }

  /// Joins all runners before any is destroyed, because they notify each other.
  void stop() {
    for (auto& runner : runners_) runner->request_stop();
    for (auto& runner : runners_) runner->join();
  }

 private:
  static constexpr std::int64_t spin_ns = 500'000;  // Longer than an executor usually waits for the others.
  static constexpr std::uint64_t polls_before_sleep = 64;
  static constexpr std::uint64_t executor_polls_before_sleep = 4096;  // Applies if this thread runs executors.
  static constexpr std::chrono::microseconds idle_sleep{200};
  // The feeding thread may sleep once this many records per executor are queued. They take longer than idle_sleep to
  // execute, so the executors do not run out of work.
  static constexpr std::uint64_t records_per_sleep = 1500;

  Execution& execution_;
  std::vector<Agent*> own_agents_;  // The executors that run on the calling thread.
  std::vector<std::unique_ptr<Runner>> runners_;
  std::uint64_t idle_polls_ = 0;  // Consecutive polls without work.
};

Result<void> take_checkpoints(Execution& execution, const ReplaySettings& options, ReplayResult& run) {
  while (const auto checkpoint = execution.collector().poll()) {
    ++run.checkpoints;
    if (!options.on_checkpoint) continue;
    LOCKSTEP_TRY(options.on_checkpoint(*checkpoint));
  }
  return {};
}

}  // namespace

Result<std::optional<Genesis>> read_genesis(Disk& disk, const std::string& directory) {
  auto reader = LOCKSTEP_TRY(JournalReader::open(disk, directory));
  const auto batch = LOCKSTEP_TRY(reader.next());
  if (!batch) return std::nullopt;
  const auto record = RecordCursor(batch->payload).next();
  if (!record || record->header->kind != RecordKind::genesis)
    return fail(ErrorCode::corrupt, fmt::format("{}: the journal does not begin with a genesis record", directory));
  return decode_genesis(record->payload);
}

Result<ReplayResult> replay_journal(JournalReader& reader, Execution& execution, Clock& clock,
                                    const ReplaySettings& options) {
  ReplayResult run;
  Feed feed(reader, execution.pool(), options);
  ExecutorThreads executor_threads(execution, clock, options.own_threads);

  while (!feed.at_end() || execution.pool().executed_by_all() < feed.last().index) {
    if (options.is_done && options.is_done()) feed.stop();
    const auto fed = LOCKSTEP_TRY(feed.poll_once(options.is_done ? 1 : 8));
    const std::uint64_t next_seq = feed.last().first_seq + feed.last().record_count;
    if (options.on_progress && !options.on_progress(next_seq))
      return fail(ErrorCode::incomplete, fmt::format("replay was interrupted before seq {}", next_seq));
    executor_threads.poll_once(fed > 0, feed.last());
    for (std::uint32_t p = 0; p < options.perimeters; ++p) execution.discard_replies(p);
    LOCKSTEP_TRY(take_checkpoints(execution, options, run));
  }

  executor_threads.stop();
  for (const auto& executor : execution.all_executors()) executor->router().release_replies();
  for (std::uint32_t p = 0; p < options.perimeters; ++p) execution.discard_replies(p);
  LOCKSTEP_TRY(take_checkpoints(execution, options, run));

  run.last = feed.last();
  run.activation = feed.activation();
  run.record_bytes = feed.record_bytes();
  if (run.last.index != 0) {
    run.end = position_after(run.last);
    run.final_state = execution.end(run.last);
  }

  for (std::uint32_t i = 0; i < execution.executors(); ++i) {
    run.handlers += execution.executor(i).handlers_run();
    run.traps += execution.traps(i).total();
    execution.traps(i).reset_counts();  // The node's metrics must not count traps that occur during startup replay.
  }
  return run;
}

}  // namespace lockstep
