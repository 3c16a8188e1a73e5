// SPDX-License-Identifier: Apache-2.0
#include "runtime/upgrade/actor_migrator.hpp"

#include <fmt/format.h>

#include <algorithm>
#include <cstring>

#include "base/state_digest.hpp"
#include "lockstep/detail/calls.hpp"
#include "lockstep/detail/elements.hpp"
#include "lockstep/detail/state_converter.hpp"
#include "runtime/executor/shard.hpp"
#include "runtime/executor/shard_tables.hpp"

namespace lockstep {
namespace {

/// Returns the first `count` objects of the block at `link` in an arena of the old release. Checks the bounds.
template <class T>
std::span<const T> old_block(std::span<const std::byte> image, Link link, std::uint64_t count = 1) {
  const std::uint64_t offset = std::uint64_t{link.units} << 4;
  if (offset + count * sizeof(T) > image.size())
    throw StateError("the old state is corrupt: it refers to a block outside the arena");
  return {reinterpret_cast<const T*>(image.data() + offset), count};
}

std::span<const TimerSlot> old_timer_slots(std::span<const std::byte> image) {
  const ActorHeader& header = old_block<ActorHeader>(image, Arena::first_block)[0];
  return old_block<TimerSlot>(image, header.timer_slots, header.timer_capacity);
}

/// Copies the timers and stuck calls to the current arena. Each keeps its index in the timer array, because the index
/// is part of its id.
Link copy_timers(std::span<const std::byte> image) {
  const std::span<const TimerSlot> old = old_timer_slots(image);
  if (old.empty()) return {};
  const Link link = detail::allocate_block(old.size_bytes());
  const std::span slots(detail::block_at<TimerSlot>(link), old.size());
  std::ranges::copy(old, slots.begin());
  for (TimerSlot& slot : slots) {
    if (slot.id == TimerId::none || slot.length == 0) continue;
    const auto payload = old_block<std::byte>(image, slot.payload, slot.length);
    slot.payload = detail::allocate_block(slot.length);
    std::ranges::copy(payload, detail::block_at<std::byte>(slot.payload));
  }
  return link;
}

}  // namespace

ActorMigrator::ActorMigrator(const Manifest& old, const Application& application, const UpgradePlan& plan,
                             const HashSecret& hash_secret)
    : old_(old), application_(application), environment_(hash_secret) {
  for (const auto& [name, state] : old.states()) {
    OldActorType& type = types_[name_id(name)];
    type.name = name;
    type.state = &state;
    type.now = application.actor(name_id(name));
    if (std::ranges::count(plan.migrated_actors, name) != 0) type.conversions.emplace(state, plan.from, plan.to);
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
    return migrate_actor(type->second, entry, image);
  } catch (...) {
    const auto [path, reason] = detail::ConversionFailure::current();
    detail::clear_trap();
    const std::string subject =
        entry.actor_type == 0 ? "a shard" : fmt::format("{}/{}{}", old_name(entry.actor_type), entry.actor_key, path);
    return fail(ErrorCode::incompatible, fmt::format("cannot migrate {}: {}", subject, reason));
  }
}

std::span<const std::byte> ActorMigrator::migrate_actor(OldActorType& type, SnapshotArena& entry,
                                                        std::span<std::byte> image) {
  if (type.now == nullptr) {
    entry.image_bytes = 0;
    return {};
  }
  if (!type.now->handlers.empty() && !type.now->handlers[0].keys.contains(entry.actor_key))
    throw StateError("the actor's key is outside the new release's Keys range; widen it, or stop the actor first");
  check_timers(entry.actor_type, image);
  auto& header = *reinterpret_cast<ArenaHeader*>(image.data());
  const bool must_rebuild = type.conversions.has_value();
  if (!must_rebuild && header.capacity_bytes() == type.now->arena_bytes) return image;

  // Verify the old image first, because the digest of the migrated image would hide any corruption.
  if (arena_digest(image) != entry.digest) throw StateError("the actor's memory does not match the state hash");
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
  std::memset(scratch_.data(), 0, scratch_used_bytes_);
  Arena::format(scratch_.data(), actor.arena_bytes);
  arena_.attach(*this, grow(0, 0));
  const FinalStep step(arena_);
  detail::clear_trap();

  std::byte* const block = arena_.at(arena_.allocate(actor.first_block_bytes()));
  auto* const header = ::new (block) ActorHeader(old_block<ActorHeader>(image, Arena::first_block)[0]);
  header->reserved_units = header->call_units;
  header->timer_slots = copy_timers(image);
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

void ActorMigrator::check_timers(std::uint32_t actor_type, std::span<const std::byte> image) const {
  for (const TimerSlot& slot : old_timer_slots(image)) {
    if (slot.id == TimerId::none) continue;
    if (slot.message_type == call_slot_type) {
      require_call(actor_type, old_block<CallRecord>(image, slot.payload)[0].request_type);
    } else {
      require_handler(actor_type, slot.message_type, "pending timer");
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
    if (effect.role != MessageRole::outcome)
      require_handler(effect.target_type, effect.message_type, "deferred message");
    if (effect.role == MessageRole::plain) continue;
    const std::uint32_t caller = effect.role == MessageRole::call ? message.sender_type : effect.target_type;
    if (require_call(caller, effect.message_type).answer_type != effect.answer.type)
      throw StateError(fmt::format("{} has an open call of {}; keep its answer type until all such calls are closed",
                                   old_name(caller), old_name(effect.message_type)));
  }
}

void ActorMigrator::require_handler(std::uint32_t actor_type, std::uint32_t message_type, const char* holder) const {
  const Handler* const handler = application_.find(actor_type, message_type);
  if (handler != nullptr && !handler->is_query()) return;
  throw StateError(fmt::format("{} no longer handles the {} {}; keep the handler until no such message is stored",
                               old_name(actor_type), holder, old_name(message_type)));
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

}  // namespace lockstep
