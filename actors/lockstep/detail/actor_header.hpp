// SPDX-License-Identifier: Apache-2.0
#pragma once

/// ActorHeader holds the framework's per-actor data: address, clock, counters and timers. It precedes the application's
/// actor struct (the root object) in the actor's memory arena, so it is hashed, snapshotted and rolled back with the
/// state. Only the thread that runs the actor writes it.
///
///     arena:  ArenaHeader | ActorHeader (80 bytes) | root object | StringKey, if any | blocks ...
///                          ^ Arena::first_block

#include <cstddef>
#include <cstdint>
#include <cstring>
#include <span>
#include <type_traits>

#include "lockstep/address.hpp"
#include "lockstep/detail/arena.hpp"
#include "lockstep/trap.hpp"

namespace lockstep {

struct ActorHeader {
  std::uint32_t type = 0;
  std::uint32_t key_offset = 0;  ///< Distance from this header to the actor's StringKey, or 0 if its key is an integer.
  std::uint64_t key = 0;         ///< As in Address.
  std::int64_t last_now_ns = 0;  ///< Timestamp of the actor's last successful handler call.
  std::uint64_t invocations = 0;     ///< Number of successful handler calls.
  std::uint32_t call_units = 0;      ///< Room needed to store the open calls, in 16-byte units (see calls.hpp).
  std::uint32_t reserved_units = 0;  ///< Arena capacity kept for calls. See ActorTimers::needed_units().
  std::uint64_t timers_created = 0;  ///< Number of timers ever set; used to make timer ids unique.
  BlockRef timer_slots = {};         ///< Arena offset of the actor's TimerSlot array.
  std::uint32_t timer_capacity = 0;
  std::uint32_t free_timer_slot = 0;  ///< Index + 1 of the first free slot, or 0 if none.
  std::uint32_t timer_count = 0;
  std::uint64_t born = 0;    ///< Batch that created the actor. Tells it apart from earlier actors at this address.
  std::uint8_t stopped = 0;  ///< 1 from Context::stop() until the actor is removed at the end of the batch.
  std::uint8_t awaits_upgrade = 0;  ///< 1 from a migration until the actor's upgraded() handler has committed.
  std::uint8_t stopping = 0;  ///< 1 if the actor will stop once it has handled the outcomes of its remaining calls.
  TrapKind upgrade_trap = TrapKind::none;  ///< How upgraded() has failed. It does not run again until this is cleared.
  std::uint32_t open_calls = 0;

  /// Returns true if any of the four bytes from `stopped` on is set. The actor then does not take every message.
  [[nodiscard]] bool is_restricted() const {
    std::uint32_t flags = 0;
    std::memcpy(&flags, reinterpret_cast<const std::byte*>(this) + offsetof(ActorHeader, stopped), sizeof flags);
    return flags != 0;
  }

  /// Returns the actor's address. The header must be in its arena.
  [[nodiscard]] Address address() const {
    if (key_offset == 0) return {type, 0, key};
    return {type, 0, key, *reinterpret_cast<const StringKey*>(reinterpret_cast<const std::byte*>(this) + key_offset)};
  }
  /// Sets the address, in a first block of `block_bytes` that starts with this header.
  void set_address(const Address& actor, std::uint32_t block_bytes) {
    type = actor.type;
    key = actor.key;
    key_offset = actor.string_key.empty() ? 0 : block_bytes - std::uint32_t{sizeof(StringKey)};
    if (key_offset != 0)
      std::memcpy(reinterpret_cast<std::byte*>(this) + key_offset, &actor.string_key, sizeof(StringKey));
  }
};
static_assert(sizeof(ActorHeader) == 80 && std::is_trivially_copyable_v<ActorHeader>);
static_assert(offsetof(ActorHeader, last_now_ns) == 16 && offsetof(ActorHeader, timer_slots) == 48);
static_assert(offsetof(ActorHeader, born) == 64 && offsetof(ActorHeader, stopped) == 72);
static_assert(offsetof(ActorHeader, stopping) == 74 && offsetof(ActorHeader, open_calls) == 76);

/// Returns the address in the untrusted image of an actor's arena. Leaves out the parts that are outside the image.
[[nodiscard]] inline Address address_in(std::span<const std::byte> image) {
  if (image.size() < sizeof(ArenaHeader) + sizeof(ActorHeader)) return {};
  const auto& header = *reinterpret_cast<const ActorHeader*>(&image[sizeof(ArenaHeader)]);
  const std::size_t at = sizeof(ArenaHeader) + header.key_offset;
  if (header.key_offset == 0 || at > image.size()) return {header.type, 0, header.key};
  return {header.type, 0, header.key, StringKey::from_stored(image.subspan(at))};
}

/// Returns the address of an arena's actor. Unlike Arena::image(), it also works during a Quarantine.
[[nodiscard]] inline Address address_of_actor(const Arena& arena) {
  return address_in({arena.image().data(), arena.header().high_water_bytes});
}

}  // namespace lockstep
