// SPDX-License-Identifier: Apache-2.0
#include "runtime/upgrade/state_migration.hpp"

#include <fmt/format.h>
#include <sys/mman.h>

#include <algorithm>
#include <cstring>
#include <map>
#include <mutex>
#include <optional>
#include <thread>
#include <utility>

#include "actors/src/links/link_trailer.hpp"
#include "actors/src/messages/calls.hpp"
#include "actors/src/state/conversion_plan.hpp"
#include "actors/src/state/state_converter.hpp"
#include "actors/src/state/state_copier.hpp"
#include "actors/src/state/upgrade_plan.hpp"
#include "base/error.hpp"
#include "base/host_limits.hpp"
#include "base/state_digest.hpp"
#include "base/text.hpp"
#include "journal/format/snapshot_format.hpp"
#include "lockstep/detail/elements.hpp"
#include "lockstep/detail/hosted_type.hpp"
#include "lockstep/group_link.hpp"
#include "runtime/executor/handlers/handler_environment.hpp"
#include "runtime/executor/sessions/session_table.hpp"
#include "runtime/executor/shard.hpp"
#include "runtime/memory/growing_buffer.hpp"
#include "runtime/memory/region.hpp"
#include "runtime/upgrade/migration_guard.hpp"

namespace lockstep {

/// The old release's manifest, and an upgrade plan that has passed the compatibility checks.
struct CheckedMigration {
  Manifest old;  ///< Its actor types have their new names.
  UpgradePlan plan;
  bool runs_hooks = true;
  bool keeps_release = false;  ///< A TestKit loads a snapshot of its own program.
};

/// ActorMigrator converts the arenas of a snapshot to a new release, one at a time. The conversion of an arena does not
/// depend on any other arena. Not thread-safe; use one migrator per thread.
class ActorMigrator final : private ArenaOwner {
 public:
  /// Prepares to convert actors from the old release of `checked` to `application`. Both must outlive the migrator.
  ActorMigrator(const CheckedMigration& checked, const Application& application, const HashSecret& hash_secret);

  /// Converts `image`, the used bytes of one arena, and updates the size and digest in `entry`. Returns either `image`,
  /// possibly modified in place, or a buffer that is valid until the next call. The result is empty if the new release
  /// has removed the actor type. Fails if a stored timer, call or deferred message has no handler, or if a hosted
  /// object has unsaved changes. The migrator is unusable after an error.
  [[nodiscard]] Result<std::span<const std::byte>> migrate(SnapshotArena& entry, std::span<std::byte> image);
  /// Makes migrate() fail with ErrorCode::full instead of building a larger image.
  void limit_memory(std::uint64_t bytes) { max_image_bytes_ = bytes; }
  /// Returns true if migrate() builds the arena anew, in a buffer that keeps its memory.
  [[nodiscard]] bool rebuilds(const SnapshotArena& entry) const {
    const auto type = types_.find(entry.actor_type);
    return type != types_.end() && type->second.conversions.has_value();
  }

 private:
  struct OldActorType {
    std::string_view name;
    const StateDescriptor* state = nullptr;
    const ActorType* now = nullptr;                     ///< The type in the new release, or null if it was removed.
    std::optional<detail::ConversionPlan> conversions;  ///< Set if the actors' state must be converted.
    std::vector<HostedPart> hosted;                     ///< The objects that must have no unsaved changes.
    ActorUpgrade upgrade;
  };

  // These functions throw on failure. migrate() catches the exception and returns it as an error.
  std::span<const std::byte> migrate_actor(OldActorType& type, SnapshotArena& entry, std::span<std::byte> image);
  std::span<const std::byte> rebuild(OldActorType& type, const SnapshotArena& entry, std::span<const std::byte> image);
  void construct_objects(const ActorType& type, const SnapshotArena& entry, std::span<std::byte> image);
  [[nodiscard]] bool plan_upgraded(const OldActorType& type, const ActorHeader& header) const;
  void check_timers(const OldActorType& type, std::span<const std::byte> image) const;
  void check_deferred(std::span<const std::byte> image) const;
  void check_link(const OldActorType& type, std::span<const std::byte> image) const;
  [[nodiscard]] bool has_handler(std::uint32_t actor_type, std::uint32_t message_type) const;
  const CallType& require_call(std::uint32_t actor_type, std::uint32_t request_type) const;
  void require_answer(std::uint32_t actor_type, std::uint32_t request_type, std::uint32_t answer_type) const;
  [[nodiscard]] std::string old_name(std::uint32_t id) const;

  /// Returns the scratch arena, in which each actor's new state is built. It is preallocated, so it never has to grow.
  ArenaMemory grow(std::uint32_t, std::uint64_t) override {
    return {scratch_.bytes(), &unused_sum_, unused_pages_.data()};
  }

  const Manifest& old_;
  const Application& application_;
  const bool keeps_release_;
  HandlerEnvironment environment_;
  MigrationGuard guard_{application_};
  std::map<std::uint32_t, OldActorType> types_;
  Region scratch_;
  std::uint64_t max_image_bytes_ = UINT64_MAX;
  std::size_t scratch_used_bytes_ = 0;
  HashSum unused_sum_ = 0;
  GrowingArray<PageHash> unused_pages_;
  Arena arena_{UndoLog::min_budget_bytes};
};

namespace {

constexpr std::uint64_t actor_struct_offset = sizeof(ArenaHeader) + sizeof(ActorHeader);

/// Returns the first `count` objects of the block at `ref` in an arena of the old release. Checks the bounds.
template <class T>
std::span<const T> old_block(std::span<const std::byte> image, BlockRef ref, std::uint64_t count = 1) {
  if (ref.offset() + count * sizeof(T) > image.size())
    throw StateError("the old state is corrupt: it refers to a block outside the arena");
  return {reinterpret_cast<const T*>(image.data() + ref.offset()), count};
}

std::span<const TimerSlot> old_timer_slots(std::span<const std::byte> image) {
  const ActorHeader& header = old_block<ActorHeader>(image, Arena::first_block)[0];
  return old_block<TimerSlot>(image, header.timer_slots, header.timer_capacity);
}

/// The new code might give the old changes other results than clients have seen.
void require_no_changes(std::span<const std::byte> image, const std::string& path, std::uint64_t log_offset) {
  const std::span<const std::byte> stored = old_block<std::byte>(image, {}, log_offset + sizeof(detail::ChangeLog));
  std::uint32_t count = 0;
  std::memcpy(&count, &stored[log_offset + offsetof(detail::ChangeLog, count)], sizeof count);
  if (count == 0) return;
  throw detail::ConversionFailure{
      path, fmt::format("the hosted object has {}, which only the old release can save. If that release has logged a "
                        "failed or skipped save, correct its cause. Otherwise, for `upgrade --data`, start and stop "
                        "the old release; for a snapshot file, run `lockstep cluster snapshot --save-objects`",
                        pluralize(count, "unsaved change"))};
}

}  // namespace

ActorMigrator::ActorMigrator(const CheckedMigration& checked, const Application& application,
                             const HashSecret& hash_secret)
    : old_(checked.old), application_(application), keeps_release_(checked.keeps_release), environment_(hash_secret) {
  const UpgradePlan& plan = checked.plan;
  for (const auto& [name, state] : old_.states()) {
    const std::uint32_t id = old_.actor_id(name);
    OldActorType& type = types_[id];
    type.name = name;
    type.state = &state;
    type.now = application.actor(id);
    if (plan.actors.contains(id)) type.upgrade = plan.actors.at(id);
    type.upgrade.runs_upgraded &= checked.runs_hooks;
    if (!checked.keeps_release) type.hosted = state.hosted_parts(state.root());
    if (std::ranges::count(plan.migrated_actors, name) == 0) continue;

    type.conversions.emplace(state, plan.hooks_from, plan.to);
    if (!checked.runs_hooks) type.conversions->disable_hooks();
  }
}

Result<std::span<const std::byte>> ActorMigrator::migrate(SnapshotArena& entry, std::span<std::byte> image) {
  try {
    if (entry.actor_type == 0) {
      check_deferred(image);
      return image;
    }
    if (!Arena::is_image(image, old_block<ArenaHeader>(image, {})[0].capacity_bytes()))
      throw StateError("the arena is corrupt or has an unknown format");
    const auto type = types_.find(entry.actor_type);
    if (type == types_.end()) throw StateError("the snapshot's manifest lacks this actor type");
    const std::span<const std::byte> migrated = migrate_actor(type->second, entry, image);
    if (!migrated.empty()) construct_objects(*type->second.now, entry, rebuilds(entry) ? scratch_.bytes() : image);
    return migrated;
  } catch (...) {
    const auto [path, reason] = detail::ConversionFailure::current();
    const ActorType* const now = application_.actor(entry.actor_type);
    const bool lacks_memory =
        detail::pending_trap() == TrapKind::arena_exhausted && now != nullptr && max_image_bytes_ < now->arena_bytes;
    detail::clear_trap();
    const std::string subject =
        entry.actor_type == 0 ? "a shard" : detail::actor_name(old_name(entry.actor_type), address_in(image)) + path;
    if (lacks_memory)
      return fail(
          ErrorCode::full,
          fmt::format(
              "the upgrade needs more memory for {} than the {} MiB that the node can spare; raise its memory limit",
              subject, max_image_bytes_ >> 20U));
    return fail(ErrorCode::incompatible, fmt::format("cannot migrate {}: {}", subject, reason));
  }
}

std::span<const std::byte> ActorMigrator::migrate_actor(OldActorType& type, SnapshotArena& entry,
                                                        std::span<std::byte> image) {
  if (entry.actor_type == detail::link_type) check_link(type, image);
  if (type.now == nullptr) {
    entry.image_bytes = 0;
    return {};
  }
  if (!type.now->keys.contains(address_in(image)))
    throw StateError("the actor's key is outside the new release's Keys; widen them, or stop the actor first");
  for (const HostedPart& part : type.hosted)
    require_no_changes(image, '.' + part.path, actor_struct_offset + part.log_offset);
  check_timers(type, image);
  const bool awaits_upgrade = plan_upgraded(type, old_block<ActorHeader>(image, Arena::first_block)[0]);
  auto& header = *reinterpret_cast<ArenaHeader*>(image.data());
  const bool must_rebuild = type.conversions.has_value();
  const auto log_of = [&](const HostedPart& part) -> detail::ChangeLog& {
    return *reinterpret_cast<detail::ChangeLog*>(&image[actor_struct_offset + part.log_offset]);
  };
  const auto is_exact = [](const detail::HostedField& field) { return field.type->save_mode == SaveMode::exact; };
  const bool drops_checksums = std::ranges::none_of(type.now->hosted, is_exact) &&
                               std::ranges::any_of(type.hosted, &detail::ChangeLog::has_history, log_of);
  if (!must_rebuild && !drops_checksums && !awaits_upgrade && header.capacity_bytes() == type.now->arena_bytes)
    return image;

  // Verify the old image first, because the digest of the migrated image would hide any corruption.
  if (arena_digest(image) != entry.digest) throw StateError("the actor's memory does not match the state hash");
  for (const HostedPart& part : type.hosted)
    if (drops_checksums) log_of(part).checksum = 0;
  if (awaits_upgrade) {
    auto& actor_header = *reinterpret_cast<ActorHeader*>(&image[sizeof(ArenaHeader)]);
    actor_header.awaits_upgrade = 1;
    actor_header.upgrade_trap = TrapKind::none;
  }
  const std::span<const std::byte> result = must_rebuild ? rebuild(type, entry, image) : image;
  const std::uint64_t reserved_bytes =
      16 * std::uint64_t{old_block<ActorHeader>(result, Arena::first_block)[0].reserved_units};
  if (result.size() + reserved_bytes > type.now->arena_bytes)
    throw StateError(fmt::format("the state uses {} bytes, but arena_bytes is {}; raise arena_bytes",
                                 result.size() + reserved_bytes, type.now->arena_bytes));
  if (!must_rebuild) header.capacity_pages = static_cast<std::uint32_t>(type.now->arena_bytes / page_bytes);
  entry.image_bytes = result.size();
  entry.digest = arena_digest(result);
  return result;
}

std::span<const std::byte> ActorMigrator::rebuild(OldActorType& type, const SnapshotArena& entry,
                                                  std::span<const std::byte> image) {
  const ActorType& actor = *type.now;
  if (scratch_.size() < actor.arena_bytes) {
    auto larger = Region::reserve(actor.arena_bytes, "migration");
    if (!larger) throw StateError(larger.error().message);
    scratch_ = std::move(*larger);
    unused_pages_.reserve(scratch_.size() / page_bytes);
  }
  if (image.size() >= GrowingBuffer::min_huge_bytes)
    ::madvise(scratch_.data(), std::min(image.size(), scratch_.size()), MADV_HUGEPAGE);  // Saves most page faults.
  std::memset(scratch_.data(), 0, scratch_used_bytes_);
  Arena::format(scratch_.data(), actor.arena_bytes);
  arena_.attach(*this, grow(0, 0));
  const FinalStep step(arena_);
  arena_.reserve_capacity(actor.arena_bytes - std::min(actor.arena_bytes, max_image_bytes_));
  detail::clear_trap();

  std::byte* const block = arena_.at(arena_.allocate(actor.first_block_bytes()));
  auto* const header = ::new (block) ActorHeader(old_block<ActorHeader>(image, Arena::first_block)[0]);
  header->set_address(address_in(image), actor.first_block_bytes());
  ActorTimers timers(arena_, *header);
  header->reserved_units = static_cast<std::uint32_t>(timers.needed_units());
  detail::copy_timers(image, *header);
  timers.for_each([&](const TimerSlot& slot) {
    if (std::ranges::count(type.upgrade.cancelled_timers, slot.message_type) != 0) timers.cancel(slot.id);
  });
  guard_.run(entry, [&] {
    environment_.enter_thread();
    actor.construct(block + sizeof(ActorHeader));
    detail::StateConverter::run(*type.conversions, {*type.state, image}, actor.table(), block + sizeof(ActorHeader));
  });
  // Fail even if the user's migration code caught the trap.
  if (detail::pending_trap() != TrapKind::none) throw TrapError(detail::first_trap);
  scratch_used_bytes_ = arena_.image().size();
  return arena_.image();
}

/// Checks that the new release accepts the saved forms in a migrated image. Does not change the image.
void ActorMigrator::construct_objects(const ActorType& type, const SnapshotArena& entry, std::span<std::byte> image) {
  for (const detail::HostedField& field : type.hosted) {
    const std::byte* const root =
        old_block<std::byte>(image, Arena::first_block, type.first_block_bytes()).data() + sizeof(ActorHeader);
    if (field.log_in(root).version == 0) continue;  // The actor may call assign() before any use.
    arena_.attach(*this, {image, &unused_sum_, unused_pages_.data()});
    const CurrentArena current(arena_);
    const SealedArena sealed;
    detail::clear_trap();
    std::uint64_t checksum = 0;
    try {
      guard_.run(entry, [&] {
        environment_.enter_thread();
        void* const object = field.type->construct(root + field.offset);
        checksum = field.type->exact_checksum(object);
        field.type->destroy(object);
      });
      if (detail::pending_trap() != TrapKind::none) throw TrapError(detail::first_trap);
    } catch (...) {
      throw detail::ConversionFailure{
          fmt::format(".{}", field.name),
          "the new release cannot construct the hosted object: " + detail::ConversionFailure::current().reason};
    }

    const detail::ChangeLog& log = field.log_in(root);
    if (checksum == 0 || log.count != 0 || log.checksum == 0 || checksum == log.checksum) continue;
    throw detail::ConversionFailure{
        fmt::format(".{}", field.name),
        "the hosted object has another checksum than at its exact save, so the save may have lost data; to accept "
        "that, or to change checksum(), declare SaveMode::complete for one release"};
  }
}

/// Returns true if the new release must run upgraded() for the actor. That includes another attempt after a failure.
bool ActorMigrator::plan_upgraded(const OldActorType& type, const ActorHeader& header) const {
  if (header.awaits_upgrade == 0 || keeps_release_) return type.upgrade.runs_upgraded;
  if (type.upgrade.keeps_upgraded && !type.upgrade.runs_hook) return true;

  if (header.upgrade_trap == TrapKind::none)
    throw StateError(
        "the actor still waits for the upgraded() of the running release; let that release run until `lockstep "
        "cluster status` shows no waiting actors");
  throw StateError(
      "the actor's upgraded() has failed; first ship a release that fixes that handler and has no new hook for this "
      "type, or see `lockstep recover resolve --help`");
}

void ActorMigrator::check_timers(const OldActorType& type, std::span<const std::byte> image) const {
  for (const TimerSlot& slot : old_timer_slots(image)) {
    if (!slot.has_message() || std::ranges::count(type.upgrade.cancelled_timers, slot.message_type) != 0) continue;
    if (slot.message_type == call_slot_type) {
      require_call(type.now->id, old_block<CallRecord>(image, slot.payload)[0].request_type);
    } else if (!has_handler(type.now->id, slot.message_type)) {
      throw StateError(
          fmt::format("{0} no longer handles the pending timer {1}; keep the handler, or cancel such timers with "
                      "`using Retires = lockstep::Retires<\"{1}\">;` in the actor",
                      type.name, old_name(slot.message_type)));
    }
  }
}

/// Checks that the new release can handle the undelivered actor messages in a shard's tables.
void ActorMigrator::check_deferred(std::span<const std::byte> image) const {
  const std::optional<TablesView> tables = TablesView::of(image);
  if (!tables) throw StateError("the shard's tables are corrupt or have an unknown format");
  for (const Envelope& message : tables->deferred) {
    const EffectHeader& effect = message.effect;
    if (effect.kind != EffectKind::send) continue;
    if (effect.role != MessageRole::outcome && !has_handler(effect.target_type, effect.message_type))
      throw StateError(
          fmt::format("{} no longer handles the deferred message {}; keep the handler until no such message is stored",
                      old_name(effect.target_type), old_name(effect.message_type)));
    // A link sends itself the outcome of a call to another group before it passes it to the caller.
    const auto trailer = effect.target_type == detail::link_type ? LinkTrailer::of(effect.payload()) : std::nullopt;
    if (trailer && effect.role == MessageRole::plain)
      require_answer(trailer->actor.type, effect.message_type, trailer->expected.type);
    if (effect.role == MessageRole::plain) continue;
    const std::uint32_t caller = effect.role == MessageRole::call ? message.sender_type : effect.target_type;
    require_answer(caller, effect.message_type, effect.answer.type);
  }
}

/// Checks that the new release can handle the outcomes of the open calls to another group.
void ActorMigrator::check_link(const OldActorType& type, std::span<const std::byte> image) const {
  constexpr BlockRef root{Arena::first_block.units + sizeof(ActorHeader) / 16};
  const detail::LinkState& state = old_block<detail::LinkState>(image, root)[0];
  if (type.now == nullptr && state.calls.size() + state.outcomes.size() != 0)
    throw StateError("the link has open calls; keep the GroupLink until neither group has any");
  const detail::StoredStream& calls = state.calls.stored();
  const std::span<const std::byte> block = old_block<std::byte>(image, calls.data, calls.block_bytes);
  std::uint32_t offset = calls.head;
  for (std::uint64_t left = state.calls.size(); left != 0; --left) {
    const auto* const event = reinterpret_cast<const detail::StoredEvent*>(block.data() + offset);
    const std::uint64_t message_offset = std::uint64_t{offset} + sizeof *event;
    if (message_offset > block.size() || message_offset + event->length > block.size() ||
        !verify<link::Call>(event->message()))
      throw StateError("the old state is corrupt: the link has an invalid call");
    const auto& call = decode<link::Call>(event->message().data());
    require_answer(call.header()->caller_type(), call.header()->message_type(), call.header()->answer_type());
    require_answer(detail::link_type, call.header()->message_type(), call.header()->answer_type());
    offset = calls.offset_after(offset, event->length);
  }
}

void ActorMigrator::require_answer(std::uint32_t actor_type, std::uint32_t request_type,
                                   std::uint32_t answer_type) const {
  if (require_call(actor_type, request_type).answer_type == answer_type) return;
  throw StateError(fmt::format("{} has an open call of {}; keep its answer type until all such calls are closed",
                               old_name(actor_type), old_name(request_type)));
}

bool ActorMigrator::has_handler(std::uint32_t actor_type, std::uint32_t message_type) const {
  const Handler* const handler = application_.find(actor_type, message_type);
  return handler != nullptr && !handler->is_query();
}

const CallType& ActorMigrator::require_call(std::uint32_t actor_type, std::uint32_t request_type) const {
  const ActorType* const caller = application_.actor(actor_type);
  if (caller != nullptr && caller->find_call(request_type) != nullptr) return *caller->find_call(request_type);
  throw StateError(fmt::format("{} has an open call of {}; keep that message in Calls until all such calls are closed",
                               old_name(actor_type), old_name(request_type)));
}

/// Returns the name of an actor or message type of the old release.
std::string ActorMigrator::old_name(std::uint32_t id) const {
  if (types_.contains(id)) return std::string(types_.at(id).name);
  for (const auto& [key, value] : old_.properties()) {
    if (std::string name = key.substr(key.rfind(' ') + 1); name_id(name) == id) return name;
  }
  return fmt::format("{:08x}", id);
}

namespace {

Digest root_of_contents(const SnapshotContents& contents) {
  std::vector<Digest> shards;
  auto arena = contents.arenas.begin();
  for (const SnapshotShard& shard : contents.shards) {
    Digest& sum = shards.emplace_back(Digest{shard.tables_digest, 0});
    for (std::uint64_t i = 0; i < shard.arenas; ++i, ++arena)
      if (arena->actor_type != 0) sum += shard_term(i - 1, arena->digest);
  }
  return state_root(xxh3_128(encoded_genesis_of(contents.header)), shards);
}

Result<void> check_actor_hashes(const std::string& path, const SnapshotContents& contents) {
  if (root_of_contents(contents) == contents.header.root) return {};
  return fail(ErrorCode::corrupt, path + ": the hashes of the actors do not match the state hash");
}

Result<CheckedMigration> check_migration(const std::string& path, const SnapshotContents& contents,
                                         const Application& application, const Genesis& genesis,
                                         const MigrationOptions& options) {
  LOCKSTEP_ASSERT(genesis.application == application.digest(), "the new genesis must name the new application");
  auto old = Manifest::decode(contents.manifest);
  if (!old) return fail(ErrorCode::incompatible, fmt::format("{}: {}", path, old.error()));
  const Genesis old_genesis = LOCKSTEP_TRY(decode_genesis(encoded_genesis_of(contents.header)));
  LOCKSTEP_ASSERT(genesis.hash_secret == old_genesis.hash_secret, "an upgrade must keep the hash secret");
  UpgradePlan plan = plan_upgrade(*old, old_genesis, application, genesis, old_genesis.history, options.scope);
  const bool keeps_release =
      plan.from == plan.to && genesis.release <= old_genesis.release && genesis.application == old_genesis.application;
  if (plan.is_compatible())
    return CheckedMigration{old->renamed_as_in(application.manifest()), std::move(plan), options.runs_hooks,
                            keeps_release};
  std::string text = fmt::format("cannot upgrade from release {} to release {}:", plan.from, plan.to);
  for (const std::string& problem : plan.problems) text += "\n  " + problem;
  return fail(ErrorCode::incompatible, text);
}

/// Computes the digest of a shard's tables again, because another execution version may have written them.
Result<void> rehash_tables(const std::string& path, std::span<const std::byte> image, SnapshotShard& shard) {
  const std::optional<TablesView> tables = TablesView::of(image);
  if (!tables) return fail(ErrorCode::corrupt, path + ": the tables of a shard are malformed");
  shard.tables_digest = digest_of_tables(*tables);
  return {};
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

/// The memory that migration_memory_bytes() allows for one actor in one index.
constexpr std::uint64_t index_entry_bytes = 192;

/// Adds up what the entries of indexes need beyond index_entry_bytes each. Only an image can tell their lengths.
class LongIndexEntries final : private detail::TextSource {
 public:
  void add(const ActorType& type, std::span<const std::byte> image) {
    constexpr std::uint64_t page_factor = 3;  // Allows for the free space in the pages of an index.
    if (image.size() < sizeof(ArenaHeader) + type.first_block_bytes()) return;  // Loading the actor will fail.
    image_ = image;
    const std::byte* const root = image.data() + sizeof(ArenaHeader) + sizeof(ActorHeader);
    for (const detail::SortKeyFunction read_fields : type.indexes) {
      read_fields(root, root, *this, entry_);
      entry_.append_actor(address_in(image));
      bytes_ += std::max(page_factor * entry_.view().size(), index_entry_bytes) - index_entry_bytes;
    }
  }
  [[nodiscard]] std::uint64_t extra_bytes() const { return bytes_; }

 private:
  [[nodiscard]] std::string_view read(BlockRef block, std::size_t bytes) const override {
    const std::string_view all(reinterpret_cast<const char*>(image_.data()), image_.size());
    return all.substr(std::min(block.offset(), all.size()), bytes);
  }

  std::span<const std::byte> image_;
  detail::SortKey entry_;
  std::uint64_t bytes_ = 0;
};

/// Migrates the arenas of a snapshot file one at a time, and updates their entries in `contents`. Returns the plan.
Result<UpgradePlan> migrate_saved_arenas(SnapshotReader& old, SnapshotContents& contents,
                                         const Application& application, const Genesis& genesis, SnapshotWriter* out,
                                         const MigrationProgress& progress, const MigrationOptions& options,
                                         const MigrationVisitor& visit = {}) {
  LOCKSTEP_TRY(check_actor_hashes(old.path(), contents));
  const CheckedMigration checked = LOCKSTEP_TRY(check_migration(old.path(), contents, application, genesis, options));
  ActorMigrator migrator(checked, application, genesis.hash_secret);
  migrator.limit_memory(options.max_image_bytes);
  std::uint64_t total_bytes = 0;
  for (const SnapshotArena& arena : contents.arenas) total_bytes += arena.image_bytes;
  std::vector<std::byte> image;
  image.reserve(std::ranges::max(contents.arenas, {}, &SnapshotArena::image_bytes).image_bytes);
  auto entry = contents.arenas.begin();
  std::size_t kept_arenas = 0;
  for (SnapshotShard& shard : contents.shards) {
    for (std::uint64_t i = 0; i < shard.arenas; ++i, ++entry) {
      if (progress) progress(entry->offset - sizeof(SnapshotHeader), total_bytes);
      LOCKSTEP_TRY(old.read_verified_image(*entry, image));
      if (i == 0) LOCKSTEP_TRY(rehash_tables(old.path(), image, shard));
      const auto migrated = LOCKSTEP_TRY(migrator.migrate(*entry, image));
      if (migrated.empty()) continue;
      if (visit) LOCKSTEP_TRY(visit({kept_arenas, entry->actor_type, migrator.rebuilds(*entry), migrated}));
      ++kept_arenas;
      if (out == nullptr) continue;
      if (i == 0) out->begin_shard(shard.effects, shard.tables_digest);
      out->begin_arena(entry->actor_type, entry->actor_key, migrated.size());
      LOCKSTEP_TRY(out->add_pages(migrated));
    }
  }
  return checked.plan;
}

/// Lists all arenas as pending. One that has its own pages may grow up to the next.
std::vector<PendingArena> all_pending(const SnapshotContents& contents) {
  std::vector<std::uint64_t> boundaries;
  for (const SnapshotArena& arena : contents.arenas) boundaries.push_back(arena.offset);
  boundaries.push_back(sizeof(SnapshotHeader) + contents.header.image_bytes);
  std::ranges::sort(boundaries);
  std::vector<PendingArena> pending;
  for (const SnapshotArena& arena : contents.arenas) {
    const bool has_own_pages = arena.image_bytes >= SharedMemory::min_mapped_bytes;
    pending.push_back(
        {pending.size(), has_own_pages ? *std::ranges::upper_bound(boundaries, arena.offset) - arena.offset : 0});
  }
  return pending;
}

/// Migrates the pending arenas of an in-memory snapshot. Several threads may call run() at once.
///
/// A result replaces its image if it has room, because reusing pages is much faster than allocating others. Small
/// images without room share their pages, so they all move, and their pages are freed a megabyte at a time.
class InPlaceMigration {
 public:
  /// `moves_small_images` is false if no image will change its size.
  InPlaceMigration(MemorySnapshot& snapshot, const MemorySnapshot::View& view, std::span<SnapshotArena> arenas,
                   bool moves_small_images)
      : snapshot_(snapshot),
        view_(view),
        arenas_(arenas),
        moves_small_images_(moves_small_images),
        left_(view.pending) {}

  Result<void> run(ActorMigrator& migrator) {
    Result<void> result = migrate_groups(migrator);
    const std::lock_guard lock(mutex_);
    left_ = {};  // An error stops the other threads.
    return result;
  }

 private:
  Result<void> migrate_groups(ActorMigrator& migrator) {
    std::uint64_t scratch_bytes = 0;
    for (auto group = take_group(); !group.empty(); group = take_group()) {
      std::vector<SnapshotArena> moved;
      for (const PendingArena& pending : group) {
        SnapshotArena& entry = arenas_[pending.index];
        const SnapshotArena old = entry;
        if (old.image_bytes > scratch_bytes && migrator.rebuilds(old)) {
          LOCKSTEP_TRY(require_memory(old.image_bytes - scratch_bytes));
          scratch_bytes = old.image_bytes;
        }
        // The changed actors are scattered, and a read fault would also map the 15 pages around each.
        if (pending.room_bytes != 0 && old.image_bytes < SharedMemory::min_mapped_bytes)
          populate_for_writing(view_.image(old));
        const auto migrated = LOCKSTEP_TRY(migrator.migrate(entry, view_.image(old)));
        entry.offset = LOCKSTEP_TRY(store(migrated, old, pending.room_bytes));
        if (entry.offset != old.offset) {
          moved.push_back(old);
        } else {
          discard(std::exchange(moved, {}));  // Version 0.4.0 may have put this image where the padding would be.
        }
      }
      discard(std::move(moved));
    }
    return {};
  }

  std::span<const PendingArena> take_group() {
    constexpr std::uint64_t group_bytes = 1U << 20U;
    const std::lock_guard lock(mutex_);
    std::size_t count = 0;
    for (std::uint64_t bytes = 0; bytes < group_bytes && count < left_.size(); ++count)
      bytes += arenas_[left_[count].index].image_bytes;
    return std::exchange(left_, left_.subspan(count)).first(count);
  }

  Result<void> require_memory(std::uint64_t bytes) {
    const std::lock_guard lock(mutex_);
    return snapshot_.require_memory(bytes);
  }

  /// Stores the result for the image `old`, and returns its offset. Returns 0 for a removed actor.
  Result<std::uint64_t> store(std::span<const std::byte> migrated, const SnapshotArena& old, std::uint64_t room_bytes) {
    if (migrated.empty()) return 0;
    std::byte* const place = view_.image(old).data();
    if (migrated.data() == place && (room_bytes != 0 || !moves_small_images_)) return old.offset;
    if (MemorySnapshot::fits(migrated.size(), old.offset, room_bytes)) {
      const std::uint64_t padded_bytes = MemorySnapshot::padded_bytes(migrated.size());
      if (padded_bytes > old.image_bytes) LOCKSTEP_TRY(require_memory(padded_bytes - old.image_bytes));
      std::memcpy(place, migrated.data(), migrated.size());
      std::memset(place + migrated.size(), 0, padded_bytes - migrated.size());
      snapshot_.discard(old.offset + padded_bytes, old.offset + old.image_bytes);
      return old.offset;
    }
    snapshot_.discard(old.offset, old.offset + room_bytes);
    const std::lock_guard lock(mutex_);
    return snapshot_.append(migrated, old.image_bytes);  // The node may copy the actor to that place again.
  }

  /// Frees the pages of each run of adjacent images.
  void discard(std::vector<SnapshotArena> images) const {
    std::ranges::sort(images, {}, &SnapshotArena::offset);
    for (std::size_t first = 0, last = 0; last < images.size(); ++last) {
      const SnapshotArena& image = images[last];
      const std::uint64_t padded_end = image.offset + MemorySnapshot::padded_bytes(image.image_bytes);
      if (last + 1 < images.size() && images[last + 1].offset <= padded_end) continue;
      snapshot_.discard(images[first].offset, image.offset + image.image_bytes);
      first = last + 1;
    }
  }

  MemorySnapshot& snapshot_;
  const MemorySnapshot::View& view_;
  std::span<SnapshotArena> arenas_;
  bool moves_small_images_;
  std::mutex mutex_;  // Guards snapshot_ and left_.
  std::span<const PendingArena> left_;
};

std::size_t migration_threads(std::uint64_t image_bytes) {
  constexpr std::uint64_t min_bytes_per_thread = 4U << 20U;
  return std::min<std::uint64_t>(host_limits().cores, 1 + image_bytes / min_bytes_per_thread);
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
                         const Limits& limits, const ReleaseHistory& history, PlanScope scope) {
  UpgradePlan plan = plan_upgrade(old, application, history, scope);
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
                                        SnapshotWriter* out, const MigrationProgress& progress,
                                        const MigrationOptions& options) {
  SnapshotContents contents = old.contents();
  LOCKSTEP_TRY(migrate_saved_arenas(old, contents, application, genesis, out, progress, options));
  LOCKSTEP_TRY(finish_contents(contents, application, genesis));
  return contents.header;
}

Result<SnapshotHeader> migrate_snapshot(MemorySnapshot& snapshot, const Application& application,
                                        const Genesis& genesis, MigrationOrder order, const MigrationOptions& options) {
  MemorySnapshot::View view = LOCKSTEP_TRY(snapshot.view());
  return LOCKSTEP_TRY(migrate_snapshot(snapshot, std::move(view), application, genesis, order, options)).header;
}

Result<SnapshotContents> migrate_snapshot(MemorySnapshot& snapshot, MemorySnapshot::View view,
                                          const Application& application, const Genesis& genesis, MigrationOrder order,
                                          const MigrationOptions& options) {
  LOCKSTEP_TRY(snapshot.require_memory(view.arenas.size_bytes()));
  SnapshotContents contents = view.contents();
  if (view.pending.empty()) {
    LOCKSTEP_TRY(check_actor_hashes(MemorySnapshot::name, contents));  // Otherwise StateCopy has checked them.
    view.pending = all_pending(contents);
  }
  if (order == MigrationOrder::backward) std::ranges::reverse(view.pending);
  const CheckedMigration checked =
      LOCKSTEP_TRY(check_migration(MemorySnapshot::name, contents, application, genesis, options));
  std::size_t first_arena = 0;
  for (SnapshotShard& shard : contents.shards) {
    LOCKSTEP_TRY(rehash_tables(MemorySnapshot::name, view.image(contents.arenas[first_arena]), shard));
    first_arena += shard.arenas;
  }
  std::uint64_t pending_bytes = 0;
  for (const PendingArena& pending : view.pending) pending_bytes += contents.arenas[pending.index].image_bytes;

  LOCKSTEP_TRY(snapshot.begin_update(contents.header));
  InPlaceMigration migration(snapshot, view, contents.arenas, !checked.plan.migrated_actors.empty());
  LOCKSTEP_TRY(run_on_threads(migration_threads(pending_bytes), [&] {
    ActorMigrator migrator(checked, application, genesis.hash_secret);
    return migration.run(migrator);
  }));
  LOCKSTEP_TRY(finish_contents(contents, application, genesis));
  LOCKSTEP_TRY(snapshot.seal(contents));
  return contents;
}

Result<void> visit_migration(SnapshotReader& old, const Application& application, const Genesis& genesis,
                             const MigrationVisitor& visit, const MigrationOptions& options) {
  SnapshotContents contents = old.contents();
  LOCKSTEP_TRY(migrate_saved_arenas(old, contents, application, genesis, nullptr, {}, options, visit));
  return {};
}

Result<MeasuredMigration> measure_migration(SnapshotReader& old, const Application& application, const Genesis& genesis,
                                            std::uint64_t spare_bytes) {
  SnapshotContents contents = old.contents();
  LongIndexEntries long_entries;
  const auto add_entries = [&](const MigratedArena& arena) -> Result<void> {
    if (const ActorType* const type = application.actor(arena.actor_type)) long_entries.add(*type, arena.image);
    return {};
  };
  const MigrationOptions options{.max_image_bytes = spare_bytes};
  const UpgradePlan plan =
      LOCKSTEP_TRY(migrate_saved_arenas(old, contents, application, genesis, nullptr, {}, options, add_entries));
  const std::uint64_t memory_bytes =
      migration_memory_bytes(old.arenas(), contents.arenas, application, plan.migrated_actors);
  LOCKSTEP_TRY(finish_contents(contents, application, genesis));
  return MeasuredMigration{contents.header.root, memory_bytes + long_entries.extra_bytes()};
}

std::uint64_t migration_memory_bytes(std::span<const SnapshotArena> before, std::span<const SnapshotArena> after,
                                     const Application& application, std::span<const std::string> rebuilt_types) {
  // An arena has entries in the StateCopy, in its snapshot, in the migration, and in a snapshot file's reader and
  // writer.
  constexpr std::uint64_t entry_bytes = 320;
  constexpr std::uint64_t thread_bytes = 4U << 20U;  // For a group of moved images, and a partly used huge page.
  std::vector<std::uint32_t> rebuilt_ids;
  for (const std::string& name : rebuilt_types) rebuilt_ids.push_back(application.manifest().actor_id(name));
  std::uint64_t bytes = 0;
  std::vector<std::uint64_t> rebuilt_sizes;
  for (std::size_t i = 0; i < before.size(); ++i) {
    const std::uint64_t image_bytes =
        MemorySnapshot::padded_bytes(std::max(before[i].image_bytes, after[i].image_bytes));
    bytes += image_bytes + entry_bytes;
    if (before[i].actor_type == 0) bytes += 3 * image_bytes;  // A trial also reads and loads the tables.
    if (std::ranges::count(rebuilt_ids, before[i].actor_type) != 0) rebuilt_sizes.push_back(image_bytes);
    const ActorType* const type = application.actor(before[i].actor_type);
    if (type == nullptr) continue;
    // The new release builds its indexes once the old image has been freed.
    const std::uint64_t index_bytes = index_entry_bytes * (type->indexes.size() + (type->is_listable ? 1 : 0));
    bytes += index_bytes - std::min(index_bytes, before[i].image_bytes);
  }
  // Each thread keeps the memory of the largest actor that it has rebuilt.
  const std::size_t threads = migration_threads(bytes);
  std::vector<std::uint64_t> largest(threads);
  std::ranges::partial_sort_copy(rebuilt_sizes, largest, std::greater());
  for (const std::uint64_t size : largest) bytes += size + thread_bytes;
  return bytes + bytes / 64;  // Adds the page tables, and the pages that two groups share.
}

}  // namespace lockstep
