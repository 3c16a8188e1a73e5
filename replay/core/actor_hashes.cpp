// SPDX-License-Identifier: Apache-2.0
#include "replay/core/actor_hashes.hpp"

#include <fmt/format.h>

#include <algorithm>
#include <set>

#include "base/json_text.hpp"
#include "base/state_digest.hpp"
#include "base/text.hpp"
#include "journal/disk/posix_disk.hpp"
#include "replay/core/actor_list.hpp"
#include "replay/core/actor_names.hpp"
#include "replay/core/bundle.hpp"
#include "replay/core/stored_manifest.hpp"

namespace lockstep {
namespace {

Result<std::vector<DifferingActor>> compare_snapshot_digests(const DataDirectory& left, const DataDirectory& right,
                                                             std::uint64_t batch) {
  const std::string name = "/" + snapshot_name(batch);
  auto left_file = LOCKSTEP_TRY(SnapshotReader::open(left.disk(), left.path() + name));
  auto right_file = LOCKSTEP_TRY(SnapshotReader::open(right.disk(), right.path() + name));
  const auto one = LOCKSTEP_TRY(StoredActors::open(std::move(left_file)));
  const auto other = LOCKSTEP_TRY(StoredActors::open(std::move(right_file)));
  const ActorList addresses = actors_with_different_digests([&](const ActorVisitor& visit) { one.for_each(visit); },
                                                            [&](const ActorVisitor& visit) { other.for_each(visit); });
  std::vector<DifferingActor> actors;
  actors.reserve(addresses.size());
  for (std::size_t i = 0; i != addresses.size(); ++i)
    actors.push_back({.name = left.name_of(addresses[i]), .address = addresses[i], .state = true});
  std::ranges::sort(actors, {}, &DifferingActor::name);
  return actors;
}

}  // namespace

ActorHashes actor_hashes(const Manifest& manifest, const Evidence& evidence, const BatchRange& range) {
  std::map<ShortAddress, ActorHash> by_address;
  std::set<ShortAddress> changed_without_handler;
  for (const EvidenceRecord& record : evidence.records()) {
    if (!range.contains(record.batch())) continue;
    if (record.kind == EvidenceRecord::Kind::save) changed_without_handler.insert(record.actor());
    if (record.kind != EvidenceRecord::Kind::result) continue;
    ActorHash& hash = by_address[record.actor()];
    if (record.is_invocation()) hash.effects = xxh3_64(object_bytes(record.trap), hash.effects);
    if ((record.flags & EvidenceRecord::stopped_actor) != 0) hash.state = 0;
    for (const EvidencePart& part : record.parts()) {
      if (part.kind() == EvidencePart::Kind::actor_hash) hash.state = part.hash();
      if (part.kind() == EvidencePart::Kind::corrupt_page) changed_without_handler.insert(record.actor());
      if (part.kind() == EvidencePart::Kind::omitted_effects) hash.effects = xxh3_64(part.data(), hash.effects);
    }
    for (const auto effect : recorded_effects(record)) hash.effects = xxh3_64(effect, hash.effects);
  }
  ActorHashes hashes;
  for (const auto& [address, hash] : by_address)
    if (hash.effects != 0 || changed_without_handler.contains(address))
      hashes[actor_name(manifest, evidence.address_of(address))] = {evidence.address_of(address), hash.state,
                                                                    hash.effects};
  return hashes;
}

Result<ActorHashes> read_actor_hashes(const std::string& directory, const BatchRange& range) {
  const auto evidence = LOCKSTEP_TRY(read_bundle_evidence(directory, range.last));
  if (!evidence || !range.is_covered_by(*evidence))
    return fail(ErrorCode::incomplete, fmt::format("{} has no divergence bundle that covers batches {} to {}",
                                                   directory, range.after + 1, range.last));
  PosixDisk disk;
  const Manifest manifest = LOCKSTEP_TRY(read_manifest(disk, directory));
  return actor_hashes(manifest, *evidence, range);
}

std::string encode_actor_hashes(const Result<ActorHashes>& hashes) {
  if (!hashes) return json_text({{"error", hashes.error().message}});
  nlohmann::json actors = nlohmann::json::object();
  for (const auto& [name, hash] : *hashes) actors[name] = {{"state", hash.state}, {"effects", hash.effects}};
  return json_text({{"schema", "lockstep.hash.actors/1"}, {"actors", std::move(actors)}});
}

Result<ActorHashes> decode_actor_hashes(const std::string& body) try {
  const nlohmann::json page = parse_json(body);
  if (page.contains("error")) return fail(ErrorCode::incomplete, page.at("error").get<std::string>());
  ActorHashes hashes;
  for (const auto& [name, hash] : page.at("actors").items())
    hashes[name] = {{}, hash.at("state").get<std::uint64_t>(), hash.at("effects").get<std::uint64_t>()};
  return hashes;
} catch (const nlohmann::json::exception&) {
  return fail(ErrorCode::incomplete, "the reply is not valid lockstep.hash.actors/1 JSON");
}

void to_json(nlohmann::json& out, const DifferingActor& actor) {
  out = {{"actor", actor.name}, {"state", actor.state}, {"effects", actor.effects}};
}

std::string summarize_actors(const std::vector<DifferingActor>& actors) {
  const std::size_t shown = std::min<std::size_t>(actors.size(), 10);
  const std::string text = join(std::span(actors).first(shown), ", ", [](const DifferingActor& actor) {
    return fmt::format("{} ({})", actor.name, !actor.effects ? "state" : actor.state ? "state and effects" : "effects");
  });
  return shown == actors.size() ? text : fmt::format("{} and {} more", text, actors.size() - shown);
}

std::vector<DifferingActor> differing_actors(const ActorHashes& one, ActorHashes other) {
  for (const auto& [name, hash] : one) other.try_emplace(name, ActorHash{hash.address});
  std::vector<DifferingActor> actors;
  for (const auto& [name, right] : other) {
    const ActorHash left = one.contains(name) ? one.at(name) : ActorHash{};
    if (left.state != right.state || left.effects != right.effects)
      actors.push_back({name, right.address, left.state != right.state, left.effects != right.effects});
  }
  return actors;
}

Result<std::vector<DifferingActor>> differing_actors_in_snapshots(const std::string& one, const std::string& other,
                                                                  std::uint64_t batch) {
  PosixDisk disk;
  const auto left = LOCKSTEP_TRY(DataDirectory::open(disk, one));
  const auto right = LOCKSTEP_TRY(DataDirectory::open(disk, other));
  for (const Position& snapshot : left.snapshots()) {
    if (snapshot.batch < batch || std::ranges::count(right.snapshots(), snapshot.batch, &Position::batch) == 0)
      continue;
    return compare_snapshot_digests(left, right, snapshot.batch);
  }
  return fail(ErrorCode::incomplete,
              fmt::format("{} and {} have no snapshot in common from batch {} on", one, other, batch));
}

}  // namespace lockstep
