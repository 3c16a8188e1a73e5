// SPDX-License-Identifier: Apache-2.0
#include "replay/core/lazy_snapshot.hpp"

#include <algorithm>
#include <utility>

#include "lockstep/detail/saved_errno.hpp"
#include "runtime/executor/executor.hpp"
#include "runtime/executor/snapshots/snapshot_load.hpp"

namespace lockstep {

Result<std::unique_ptr<LazySnapshot>> LazySnapshot::restore(SnapshotReader snapshot, StructureCheck structure,
                                                            Execution& execution) {
  StoredActors actors = LOCKSTEP_TRY(StoredActors::open(std::move(snapshot)));
  const auto load_tables = [&] { return load_without_actors(actors.reader(), execution.all_executors()); };
  LOCKSTEP_TRY(execution.restore(actors.reader(), load_tables));
  return std::unique_ptr<LazySnapshot>(new LazySnapshot(std::move(actors), std::move(structure), execution));
}

LazySnapshot::LazySnapshot(StoredActors actors, StructureCheck structure, Execution& execution)
    : actors_(std::move(actors)), structure_(std::move(structure)), execution_(execution) {
  std::size_t tables_entry = 0;
  for (const SnapshotShard& shard : actors_.reader().shards()) {
    first_entries_.push_back(tables_entry + 1);
    tables_entry += shard.arenas;
  }
  for (const SnapshotWakeup& wakeup : actors_.reader().wakeups()) {
    const bool awaits_session =
        wakeup.session != 0 && execution.executor(0).get().sessions().find(wakeup.session) != nullptr;
    (awaits_session ? by_session_ : by_deadline_).push_back(wakeup);
  }
  std::ranges::sort(by_deadline_, std::greater{}, &SnapshotWakeup::deadline_ns);
  std::ranges::sort(by_session_, {}, &SnapshotWakeup::session);
  for (const auto& executor : execution.all_executors()) executor->host().actors().load_from(*this);
}

LazySnapshot::Place LazySnapshot::place_in(std::uint32_t shard, std::uint64_t index) const {
  return {execution_.host(execution_.placement().executor_of(shard)), shard, static_cast<std::uint32_t>(index)};
}

LazySnapshot::Place LazySnapshot::place_of(std::size_t entry) const {
  const SnapshotArena& arena = entries()[entry];
  const std::uint32_t shard = shard_of({arena.actor_type, 0, arena.actor_key}, actors_.reader().header().shard_count);
  return place_in(shard, entry - first_entries_[shard]);
}

bool LazySnapshot::is_stored(std::size_t entry) const {
  return entries()[entry].actor_type != 0 && place_of(entry).is_stored();
}

void LazySnapshot::load(const Address& actor) {
  if (const auto entry = actors_.find(actor)) load_entry(*entry);
}

void LazySnapshot::load_arena(std::uint32_t shard, std::uint32_t index) {
  if (place_in(shard, index).is_stored()) load_entry(first_entries_[shard] + index);
}

void LazySnapshot::load_type(std::uint32_t actor_type) {
  for (std::size_t entry = 0; entry < entries().size(); ++entry)
    if (entries()[entry].actor_type == actor_type) load_entry(entry);
}

void LazySnapshot::load_due(std::int64_t now_ns) {
  std::vector<std::size_t> due_entries;
  for (; !by_deadline_.empty() && by_deadline_.back().deadline_ns <= now_ns; by_deadline_.pop_back())
    due_entries.push_back(by_deadline_.back().arena);

  std::ranges::sort(due_entries);  // The order of the file.
  for (const std::size_t entry : due_entries) load_entry(entry);
}

void LazySnapshot::load_awaiting(std::uint64_t session) {
  for (const SnapshotWakeup& wakeup : std::ranges::equal_range(by_session_, session, {}, &SnapshotWakeup::session))
    load_entry(wakeup.arena);
}

Result<void> LazySnapshot::load_all() {
  for (std::size_t entry = 0; entry < entries().size(); ++entry) load_entry(entry);
  return status_;
}

void LazySnapshot::load_entry(std::size_t entry) {
  if (has_failed() || !is_stored(entry)) return;
  const detail::SavedErrno saved;
  InvocationObserver* const observer = place_of(entry).host.invocation_observer();
  if (observer != nullptr) observer->before_load();
  if (const auto loaded = read_into_host(entry); !loaded) halt(loaded.error());
  if (observer != nullptr) observer->after_load();
}

Result<void> LazySnapshot::read_into_host(std::size_t entry) {
  const SnapshotArena& arena = entries()[entry];
  GrowingBuffer buffer(arena.image_bytes);
  const std::span<std::byte> image = buffer.bytes().first(arena.image_bytes);
  LOCKSTEP_TRY(actors_.read(entry, image));
  LOCKSTEP_TRY(structure_.check(arena, image));
  const auto [host, shard, index] = place_of(entry);
  auto loaded =
      load_actor(host.get(), shard, index, {arena.actor_type, 0, arena.actor_key}, image.size(), std::move(buffer));
  if (!loaded) loaded.error().message.insert(0, actors_.reader().path() + ": ");
  return loaded;
}

void LazySnapshot::halt(Error error) {
  status_ = std::unexpected(std::move(error));
  for (const auto& executor : execution_.all_executors()) executor->halt();
}

void LazySnapshot::for_each_stored(const std::function<void(const ActorSummary&)>& visit) {
  for (std::size_t entry = 0; entry < entries().size(); ++entry)
    if (is_stored(entry)) visit(actors_.summary_of(entry));
}

Result<std::span<const std::byte>> LazySnapshot::read_stored(const Address& actor) {
  LOCKSTEP_TRY(Result<void>(status_));
  const auto entry = actors_.find(actor);
  if (!entry || !is_stored(*entry)) return std::span<const std::byte>();
  auto image = actors_.read(actor);
  if (image) {
    if (const auto checked = structure_.check(entries()[*entry], *image); !checked)
      image = std::unexpected(checked.error());
  }
  if (!image) halt(image.error());
  return image;
}

}  // namespace lockstep
