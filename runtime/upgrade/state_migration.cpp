// SPDX-License-Identifier: Apache-2.0
#include "runtime/upgrade/state_migration.hpp"

#include <fmt/format.h>

#include <algorithm>
#include <atomic>
#include <cstring>
#include <mutex>
#include <thread>

#include "base/host_limits.hpp"
#include "runtime/upgrade/actor_migrator.hpp"

namespace lockstep {
namespace {

/// The old release's manifest, and an upgrade plan that has passed the compatibility checks.
struct CheckedMigration {
  Manifest old;
  UpgradePlan plan;
};

Digest root_of_contents(const SnapshotContents& contents) {
  std::vector<Digest> shards;
  auto arena = contents.arenas.begin();
  for (const SnapshotShard& shard : contents.shards) {
    Digest& sum = shards.emplace_back(Digest{shard.tables_digest, 0});
    for (std::uint64_t i = 0; i < shard.arenas; ++i, ++arena)
      if (arena->actor_type != 0) sum += shard_term(i - 1, arena->digest);
  }
  return state_root(xxh3_128(std::as_bytes(std::span(contents.header.genesis, contents.header.genesis_bytes))), shards);
}

Result<CheckedMigration> check_migration(const SnapshotReader& snapshot, const SnapshotContents& contents,
                                         const Application& application, const Genesis& genesis) {
  LOCKSTEP_ASSERT(genesis.application == application.digest(), "the new genesis must name the new application");
  if (root_of_contents(contents) != contents.header.root)
    return fail(ErrorCode::corrupt, snapshot.path() + ": the hashes of the actors do not match the state hash");
  auto old = Manifest::decode(snapshot.manifest());
  if (!old) return fail(ErrorCode::incompatible, fmt::format("{}: {}", snapshot.path(), old.error()));
  const Genesis old_genesis = LOCKSTEP_TRY(decode_genesis(snapshot.genesis()));
  LOCKSTEP_ASSERT(genesis.hash_secret == old_genesis.hash_secret, "an upgrade must keep the hash secret");
  UpgradePlan plan = plan_upgrade(*old, old_genesis, application, genesis);
  if (plan.is_compatible()) return CheckedMigration{std::move(*old), std::move(plan)};
  std::string text = fmt::format("cannot upgrade from release {} to release {}:", plan.from, plan.to);
  for (const std::string& problem : plan.problems) text += "\n  " + problem;
  return fail(ErrorCode::incompatible, text);
}

/// Removes the actors whose type no longer exists, which the migration left with size 0. Then sets the snapshot's new
/// settings, manifest and state hash.
Result<void> finish_contents(SnapshotContents& contents, const Application& application, const Genesis& genesis) {
  auto next = contents.arenas.begin();
  for (SnapshotShard& shard : contents.shards) {
    std::uint64_t actor_bytes = 0;
    for (std::uint64_t left = shard.arenas; left > 0; --left, ++next) {
      if (next->image_bytes == 0) --shard.arenas;
      if (next->actor_type != 0) actor_bytes += next->image_bytes;
    }
    if (actor_bytes > genesis.shard_memory_bytes)
      return fail(ErrorCode::incompatible,
                  fmt::format("cannot migrate shard {}: its actors need {} bytes; raise shard_memory_bytes from {}",
                              &shard - contents.shards.data(), actor_bytes, genesis.shard_memory_bytes));
  }
  std::erase_if(contents.arenas, [](const SnapshotArena& arena) { return arena.image_bytes == 0; });
  const std::vector<std::byte> encoded = encode(genesis);
  std::ranges::fill(contents.header.genesis, std::uint8_t{0});
  std::memcpy(contents.header.genesis, encoded.data(), encoded.size());
  contents.header.genesis_bytes = static_cast<std::uint32_t>(encoded.size());
  contents.header.root = root_of_contents(contents);
  contents.manifest.assign(application.schema().begin(), application.schema().end());
  return {};
}

/// Runs `work` on `count` threads, including this one, and returns the first error.
Result<void> run_on_threads(std::size_t count, const std::function<Result<void>()>& work) {
  std::vector<Result<void>> results(count);
  std::vector<std::jthread> threads;
  for (std::size_t i = 1; i < count; ++i) threads.emplace_back([&, i] { results[i] = work(); });
  results[0] = work();
  threads.clear();
  for (const Result<void>& result : results) LOCKSTEP_TRY(result);
  return {};
}

}  // namespace

UpgradePlan plan_upgrade(const Manifest& old, const Limits& old_limits, const Application& application,
                         const Limits& limits) {
  UpgradePlan plan = plan_upgrade(old, application);
  const Genesis before(old_limits, 0);
  const Genesis after(limits, 0);
  if (const auto valid = validate(after); !valid) plan.problems.push_back(valid.error().message);
  for (const LimitField& field : limit_fields()) {
    const std::string_view name = field.name;
    const std::uint64_t was = field.get(before);
    if (was == field.get(after)) continue;
    plan.changes.push_back(fmt::format("[genesis] {} changed from {} to {}", name, was, field.get(after)));
    if (name == "shards") plan.problems.push_back(fmt::format("[genesis] shards cannot change; set it to {}", was));
    if (field.get(after) < was && (name == "message_bytes" || name == "reply_window" || name == "session_reply_bytes"))
      plan.problems.push_back(fmt::format(
          "[genesis] {} cannot decrease, because open sessions depend on it; set it to at least {}", name, was));
  }
  return plan;
}

Result<SnapshotHeader> migrate_snapshot(SnapshotReader& old, const Application& application, const Genesis& genesis,
                                        SnapshotWriter* out, const MigrationProgress& progress) {
  SnapshotContents contents = old.contents();
  const CheckedMigration checked = LOCKSTEP_TRY(check_migration(old, contents, application, genesis));
  ActorMigrator migrator(checked.old, application, checked.plan, genesis.hash_secret);
  std::vector<std::byte> image;
  auto entry = contents.arenas.begin();
  for (const SnapshotShard& shard : contents.shards) {
    if (out != nullptr) out->begin_shard(shard.effects, shard.tables_digest);
    for (std::uint64_t i = 0; i < shard.arenas; ++i, ++entry) {
      if (progress) progress(entry->offset - sizeof(SnapshotHeader), contents.header.image_bytes);
      LOCKSTEP_TRY(old.read_verified_image(*entry, image));
      const auto migrated = LOCKSTEP_TRY(migrator.migrate(*entry, image));
      if (out == nullptr || migrated.empty()) continue;
      out->begin_arena(entry->actor_type, entry->actor_key, migrated.size());
      LOCKSTEP_TRY(out->add_pages(migrated));
    }
  }
  LOCKSTEP_TRY(finish_contents(contents, application, genesis));
  return contents.header;
}

Result<SnapshotHeader> migrate_snapshot(MemorySnapshot& snapshot, const Application& application,
                                        const Genesis& genesis) {
  constexpr std::uint64_t min_bytes_per_thread = 4U << 20U;
  const SnapshotReader old = LOCKSTEP_TRY(snapshot.reader());
  SnapshotContents contents = old.contents();
  const CheckedMigration checked = LOCKSTEP_TRY(check_migration(old, contents, application, genesis));
  LOCKSTEP_TRY(snapshot.begin_update(contents.header));
  std::atomic<std::size_t> next = 0;  // Relaxed: it only divides the arenas among the threads.
  std::mutex appending;
  const auto migrate_arenas = [&]() -> Result<void> {
    ActorMigrator migrator(checked.old, application, checked.plan, genesis.hash_secret);
    for (std::size_t i = 0; (i = next.fetch_add(1, std::memory_order_relaxed)) < contents.arenas.size();) {
      SnapshotArena& entry = contents.arenas[i];
      const std::span<std::byte> image = old.memory()->bytes().subspan(entry.offset, entry.image_bytes);
      const auto migrated = LOCKSTEP_TRY(migrator.migrate(entry, image));
      if (migrated.data() == image.data()) continue;
      old.memory()->discard(entry.offset, entry.offset + image.size());
      const std::lock_guard lock(appending);
      entry.offset = LOCKSTEP_TRY(snapshot.append(migrated));
    }
    return {};
  };
  const std::uint64_t cores = host_limits().cores;
  LOCKSTEP_TRY(run_on_threads(std::min(cores, 1 + contents.header.image_bytes / min_bytes_per_thread), [&] {
    Result<void> result = migrate_arenas();
    if (!result) next.store(contents.arenas.size(), std::memory_order_relaxed);
    return result;
  }));
  LOCKSTEP_TRY(finish_contents(contents, application, genesis));
  LOCKSTEP_TRY(snapshot.seal(contents));
  return contents.header;
}

Result<void> require_same_migration(const Digest& first_root, const Digest& second_root) {
  if (first_root == second_root) return {};
  return fail(ErrorCode::incompatible,
              fmt::format("the migration is not deterministic: two runs gave the state hashes {} and {}; migrate() "
                          "hooks and field initialisers must depend only on the old state",
                          first_root.short_hex(), second_root.short_hex()));
}

}  // namespace lockstep
