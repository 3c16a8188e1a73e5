// SPDX-License-Identifier: Apache-2.0
#include "replay/core/snapshot_check.hpp"

#include <fmt/format.h>

#include <map>
#include <utility>
#include <vector>

#include "actors/src/state/arena_check.hpp"
#include "journal/snapshot/snapshot_reader.hpp"
#include "lockstep/detail/actor_header.hpp"
#include "lockstep/manifest.hpp"
#include "runtime/core/genesis.hpp"
#include "runtime/executor/snapshots/shard_tables.hpp"

namespace lockstep {

Result<StructureCheck> StructureCheck::of(const SnapshotReader& snapshot, const Application* application) {
  const Genesis genesis = LOCKSTEP_TRY(decode_genesis(snapshot.genesis()));
  const auto manifest = Manifest::decode(snapshot.manifest());
  if (!manifest) return fail(ErrorCode::incompatible, fmt::format("{}: {}", snapshot.path(), manifest.error()));
  StructureCheck made;
  made.path_ = snapshot.path();
  // A program loads a snapshot whose genesis names it, whatever the snapshot's manifest says.
  if (application != nullptr && genesis.application == application->digest())
    for (const ActorType& type : application->actors()) made.types_.try_emplace(type.id, type.name, type.describe());
  for (const auto& [name, stored] : manifest->states()) {
    const ActorType* const own = application != nullptr ? application->actor(manifest->actor_id(name)) : nullptr;
    made.types_.try_emplace(manifest->actor_id(name), name,
                            own != nullptr && own->describe() == stored ? own->describe() : stored);
  }
  return made;
}

Result<void> StructureCheck::check(const SnapshotArena& arena, std::span<const std::byte> image) const {
  const auto malformed = [&](const std::string& defect) {
    return fail(ErrorCode::corrupt,
                fmt::format("{}: {}; the hashes match, so the file was forged or a handler wrote through a stray "
                            "pointer; use an earlier snapshot",
                            path_, defect));
  };
  if (arena.actor_type == 0) {
    if (!TablesView::of(image)) return malformed("the tables of a shard are malformed");
    return {};
  }
  const auto type = types_.find(arena.actor_type);
  if (type == types_.end()) return malformed("an actor has a type that the manifest lacks");
  const auto& [name, state] = type->second;
  const Address actor = address_in(image);
  std::string defect = detail::find_arena_defect(image, state);
  if (defect.empty() && (actor.type != arena.actor_type || actor.key != arena.actor_key))
    defect = "the table of contents lists it under another address";
  if (!defect.empty())
    return malformed(
        fmt::format("the memory of {}/{} is malformed: {}", name, detail::PrintedKey(actor).view(), defect));
  return {};
}

Result<void> check_snapshot_structure(Disk& disk, const std::string& path, const Application* application) {
  auto snapshot = LOCKSTEP_TRY(SnapshotReader::open(disk, path));
  const auto structure = LOCKSTEP_TRY(StructureCheck::of(snapshot, application));
  std::vector<std::byte> image;
  for (const SnapshotArena& arena : snapshot.arenas()) {
    LOCKSTEP_TRY(snapshot.read_verified_image(arena, image));
    LOCKSTEP_TRY(structure.check(arena, image));
  }
  return {};
}

}  // namespace lockstep
