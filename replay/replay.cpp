// SPDX-License-Identifier: Apache-2.0
#include "replay/replay.hpp"

#include <fmt/format.h>

#include <cstring>
#include <memory>
#include <thread>
#include <vector>

#include "runtime/core/runner.hpp"

namespace lockstep {
namespace {

/// Copies batches from the journal into free buffers of the batch pool.
class Feed {
 public:
  Feed(JournalReader& reader, BatchPool& pool, const ReplaySettings& options)
      : reader_(reader),
        pool_(pool),
        stop_before_seq_(options.stop_before_seq),
        last_index_(options.last_index),
        last_(batch_at(options.from)),
        at_end_(last_.index >= options.last_index) {}

  Result<int> poll_once() {
    int fed = 0;
    while (!at_end_ && fed < batches_per_poll && pool_.can_open(last_.index + 1)) {
      const auto batch = reader_.next();
      if (!batch && ends_before_corruption(batch.error())) {
        at_end_ = true;
        break;
      }
      if (!batch) return std::unexpected(batch.error());
      if (!*batch || (stop_before_seq_ != 0 && holds_or_follows((*batch)->header, stop_before_seq_))) {
        at_end_ = true;
        break;
      }
      LOCKSTEP_TRY(take(**batch));
      ++fed;
      at_end_ = last_.index >= last_index_;
    }
    return fed;
  }

  [[nodiscard]] bool at_end() const { return at_end_; }
  [[nodiscard]] const BatchHeader& last() const { return last_; }
  [[nodiscard]] std::uint64_t journal_bytes() const { return journal_bytes_; }

 private:
  static constexpr int batches_per_poll = 8;

  static bool holds_or_follows(const BatchHeader* header, std::uint64_t seq) {
    return header->first_seq + header->record_count > seq;
  }

  /// Returns true if `error` is corruption after the requested range.
  [[nodiscard]] bool ends_before_corruption(const Error& error) const {
    return stop_before_seq_ != 0 && error.code == ErrorCode::corrupt &&
           last_.first_seq + last_.record_count >= stop_before_seq_;
  }

  Result<void> take(const BatchView& batch) {
    if (batch.payload.size() > pool_.max_batch_bytes())
      return fail(ErrorCode::usage,
                  fmt::format("batch {} has {} bytes, which exceeds the limit of {}; raise max_bytes in [batches]",
                              batch.header->index, batch.payload.size(), pool_.max_batch_bytes()));
    last_ = *batch.header;
    journal_bytes_ += block_total_bytes(last_.payload_bytes);
    std::memcpy(pool_.payload(last_.index), batch.payload.data(), batch.payload.size());
    pool_.header(last_.index) = last_;
    pool_.publish_sealed(last_.index);
    pool_.written().publish(last_.index);
    pool_.committed().publish(last_.index);
    return {};
  }

  JournalReader& reader_;
  BatchPool& pool_;
  std::uint64_t stop_before_seq_;
  std::uint64_t last_index_;
  BatchHeader last_;
  std::uint64_t journal_bytes_ = 0;
  bool at_end_;
};

/// Runs the executors on dedicated threads or on the calling thread.
class ExecutorThreads {
 public:
  ExecutorThreads(Execution& execution, Clock& clock, bool own_threads) : execution_(execution) {
    if (!own_threads) return;
    for (std::uint32_t i = 0; i < execution.executors(); ++i)
      runners_.push_back(
          std::make_unique<Runner>(RunnerOptions{.name = fmt::format("executor-{}", i), .spin_ns = 20'000}, clock,
                                   nullptr, std::vector<Agent*>{&execution.agent(i)}));
    Runner::connect_peers(runners_);
    for (auto& runner : runners_) runner->start();
  }

  ~ExecutorThreads() { stop(); }
  ExecutorThreads(const ExecutorThreads&) = delete;
  ExecutorThreads& operator=(const ExecutorThreads&) = delete;

  /// Polls the executors, or wakes their threads.
  void poll_once(bool fed) {
    if (runners_.empty())
      for (std::uint32_t i = 0; i < execution_.executors(); ++i) execution_.agent(i).do_work({});
    for (auto& runner : runners_) runner->notify();
    if (!runners_.empty() && !fed) std::this_thread::yield();
  }

  /// Joins all runners before any is destroyed, because they notify each other.
  void stop() {
    for (auto& runner : runners_) runner->request_stop();
    for (auto& runner : runners_) runner->join();
  }

 private:
  Execution& execution_;
  std::vector<std::unique_ptr<Runner>> runners_;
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
    const auto fed = LOCKSTEP_TRY(feed.poll_once());
    executor_threads.poll_once(fed > 0);
    for (std::uint32_t p = 0; p < options.perimeters; ++p) execution.discard_replies(p);
    LOCKSTEP_TRY(take_checkpoints(execution, options, run));
    const std::uint64_t next_seq = feed.last().first_seq + feed.last().record_count;
    if (options.on_progress && !options.on_progress(next_seq))
      return fail(ErrorCode::incomplete, fmt::format("replay was interrupted before seq {}", next_seq));
  }
  executor_threads.stop();
  LOCKSTEP_TRY(take_checkpoints(execution, options, run));
  run.last = feed.last();
  run.journal_bytes = feed.journal_bytes();
  if (run.last.index != 0) {
    run.end = position_after(run.last);
    run.final_state = execution.end(run.last);
  }
  for (std::uint32_t i = 0; i < execution.executors(); ++i) {
    run.handlers += execution.executor(i).handlers_run();
    run.traps += execution.traps(i).total();
    execution.traps(i).reset_counts();  // A restart must not add old traps to the node's metrics.
  }
  return run;
}

}  // namespace lockstep
