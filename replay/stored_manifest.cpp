// SPDX-License-Identifier: Apache-2.0
#include "replay/stored_manifest.hpp"

#include <fmt/format.h>

#include "journal/read/reader.hpp"
#include "journal/snapshot/snapshots.hpp"

namespace lockstep {
namespace {

Result<Manifest> decode_manifest(std::span<const std::byte> bytes, const std::string& path) {
  auto manifest = Manifest::decode(bytes);
  if (!manifest) return fail(ErrorCode::incompatible, fmt::format("{}: {}", path, manifest.error()));
  return std::move(*manifest);
}

Result<Manifest> manifest_of_snapshot(Disk& disk, const std::string& path) {
  const auto snapshot = LOCKSTEP_TRY(SnapshotReader::open(disk, path));
  return decode_manifest(snapshot.manifest(), path);
}

Result<Manifest> manifest_of_journal(Disk& disk, const std::string& directory) {
  auto reader = LOCKSTEP_TRY(JournalReader::open(disk, directory, 0));
  const auto batch = LOCKSTEP_TRY(reader.next());
  if (!batch) return fail(ErrorCode::incomplete, fmt::format("{}: the journal is empty", directory));
  return decode_manifest(reader.schema(batch->header->schema_id), directory);
}

}  // namespace

Result<Manifest> read_manifest(Disk& disk, const std::string& path) {
  const auto snapshots = list_snapshots(disk, path);
  if (!snapshots) return manifest_of_snapshot(disk, path);  // The path is not a directory.
  auto of_journal = manifest_of_journal(disk, path);
  if (of_journal) return of_journal;
  for (const std::uint64_t index : *snapshots) {
    if (auto found = manifest_of_snapshot(disk, path + "/" + snapshot_name(index))) return found;
  }
  return of_journal;
}

Result<void> check_application(const Application& application, const Genesis& genesis, Disk& disk,
                               const std::string& directory) {
  if (genesis.application == application.digest()) return {};
  const auto stored = read_manifest(disk, directory);
  const std::string differences = stored ? "In this program, " + summarize_changes(*stored, application.manifest())
                                         : "The differences are unknown: " + stored.error().message;
  return fail(
      ErrorCode::incompatible,
      fmt::format(
          "{}: written by a different application. {}. Use the program that wrote the data, or a new data directory",
          directory, differences));
}

Result<void> require_schemas(const Application& application) {
  const Manifest::Properties known = application.manifest().properties();
  for (const ActorType& actor : application.actors()) {
    std::vector<const char*> messages;
    for (const Handler& handler : actor.handlers) messages.push_back(handler.message_name);
    for (const CallType& call : actor.calls) messages.insert(messages.end(), {call.request_name, call.answer_name});
    for (const char* message : messages) {
      if (known.contains(fmt::format("type {}", message))) continue;
      return fail(ErrorCode::usage,
                  fmt::format("actor {} reads {}, but no actor declares its schema; include NAME_bfbs_generated.h and "
                              "add `using Schema = ROOTBinarySchema;` to the actor, where NAME.fbs defines or includes "
                              "the message and has the root_type ROOT",
                              actor.name, message));
    }
  }
  return {};
}

}  // namespace lockstep
