// SPDX-License-Identifier: Apache-2.0
#include "test_kit/inline_replayer.hpp"

#include <algorithm>

#include "runtime/executor/diagnostics/trap_reporter.hpp"
#include "runtime/executor/executor.hpp"
#include "runtime/executor/messages/actor_messages.hpp"
#include "runtime/executor/snapshots/snapshot_capture.hpp"
#include "runtime/executor/snapshots/snapshot_load.hpp"
#include "runtime/queries/query_server.hpp"

namespace lockstep {

InlineReplayer::InlineReplayer(const Application& application, const Genesis& genesis, const Options& options)
    : shards_(genesis.shards),
      genesis_(genesis_digest(genesis)),
      placement_(options.executors),
      reply_store_(options.executors, 1),
      collector_(genesis.shards, options.executors, genesis_),
      due_(options.executors),
      done_(options.executors) {
  if (options.executors > 1 && application.has_sends())
    message_rings_ =
        std::make_unique<MessageRings>(options.executors, options.message_ring_bytes, genesis.message_bytes);
  if (application.has_global_queries()) directory_ = std::make_unique<ActorDirectory>(genesis, placement_);
  for (std::uint32_t index = 0; index < options.executors; ++index) {
    Executor::Options executor{.application = &application,
                               .genesis = genesis,
                               .index = index,
                               .placement = &placement_,
                               .reply_store = &reply_store_,
                               .message_rings = message_rings_.get(),
                               .collector = &collector_,
                               .due = &due_[index],
                               .monitor = {.skips = options.skips}};
    if (options.replies != nullptr) executor.replies.push_back(options.replies);
    executors_.push_back(std::make_unique<Executor>(executor));
    host(index).log_to(options.log);
    host(index).traps().report_to(options.traps);
    QueryServer::Options server{.directory = directory_.get()};
    if (options.queries != nullptr) server.queries.push_back(options.queries);
    query_servers_.push_back(std::make_unique<QueryServer>(*executors_.back(), server));
  }
}

InlineReplayer::~InlineReplayer() = default;

HostHandle InlineReplayer::host(std::uint32_t executor) {
  return HostHandle(executors_[executor]->host());
}

Result<void> InlineReplayer::restore(SnapshotReader& snapshot) {
  if (snapshot.header().shard_count != shards_)
    return fail(ErrorCode::corrupt, snapshot.path() + ": the number of shards differs from the genesis record");
  last_ = batch_at(position_of(snapshot.header()));
  return load_snapshot(snapshot, executors_);
}

InlineReplayer::SavedState InlineReplayer::save(const JournalPosition& position) {
  SavedState saved{position, save_tables(*executors_.front()), {}, {}};
  for (std::uint32_t number = 0; number < shards_; ++number) {
    const Shard& shard = host(0).shard(number);
    saved.effects.push_back(shard.effects);
    for (std::uint32_t index = 0; index < shard.memory.arena_count(); ++index) {
      const std::span<const std::byte> image = shard.memory.image(index);
      saved.actors.push_back({number, shard.memory.short_owner_of(index), {image.begin(), image.end()}});
    }
  }
  return saved;
}

Result<void> InlineReplayer::restore(const SavedState& saved) {
  Executor& executor = *executors_.front();
  for (std::uint32_t shard = 0; shard < shards_; ++shard)
    LOCKSTEP_TRY(
        restore_tables(executor, shard, TablesView::of(saved.tables[shard].image).value(), saved.effects[shard]));
  for (const auto& [shard, address, image] : saved.actors) {
    GrowingBuffer buffer(image.size());
    std::ranges::copy(image, buffer.data());
    LOCKSTEP_TRY(restore_actor(executor.host(), shard, address, image.size(), std::move(buffer)));
  }
  last_ = batch_at(saved.position);
  executor.resume(saved.position);
  return {};
}

bool InlineReplayer::poll_once(const BatchView& batch) {
  last_ = *batch.header;
  bool all_done = true;
  for (std::size_t i = 0; i < executors_.size(); ++i) {
    if (!done_[i]) done_[i] = executors_[i]->step(batch);
    all_done = all_done && done_[i];
  }
  while (const std::optional<Checkpoint> checkpoint = collector_.poll()) checkpoints_.push_back(*checkpoint);
  if (all_done) done_.assign(done_.size(), false);
  return all_done;
}

Checkpoint InlineReplayer::end() {
  std::vector<ShardDigests> shards(shards_);
  for (const auto& executor : executors_) executor->digest_shards(shards);
  return combine(last_, genesis_, shards);
}

std::int64_t InlineReplayer::next_due_ns() const {
  std::int64_t earliest = NextDue::nothing_due;
  for (const NextDue& due : due_) earliest = std::min(earliest, due.time_ns.load(std::memory_order_relaxed));
  return earliest;
}

}  // namespace lockstep
