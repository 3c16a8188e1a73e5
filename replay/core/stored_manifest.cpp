// SPDX-License-Identifier: Apache-2.0
#include "replay/core/stored_manifest.hpp"

#include <fmt/format.h>

#include <bit>

#include "journal/read/reader.hpp"
#include "journal/snapshot/snapshots.hpp"
#include "replay/core/releases.hpp"

namespace lockstep {
namespace {

Result<Manifest> decode_manifest(std::span<const std::byte> bytes, const std::string& path) {
  auto manifest = Manifest::decode(bytes);
  if (!manifest) return fail(ErrorCode::incompatible, fmt::format("{}: {}", path, manifest.error()));
  return std::move(*manifest);
}

Result<Manifest> manifest_of_snapshot(Disk& disk, const std::string& path) {
  const auto snapshot = LOCKSTEP_TRY(read_snapshot_summary(disk, path));
  return decode_manifest(snapshot.manifest, path);
}

/// Reads a snapshot, or a file that `manifest --out FILE` wrote.
Result<Manifest> manifest_of_file(Disk& disk, const std::string& path) {
  constexpr std::uint64_t max_manifest_bytes = 64U << 20U;
  const OwnedFile file = LOCKSTEP_TRY(OwnedFile::open(disk, path, OpenMode::read));
  std::uint64_t first_word = 0;
  LOCKSTEP_TRY(disk.read(file.id(), 0, std::as_writable_bytes(std::span(&first_word, 1))));
  if (first_word != std::bit_cast<std::uint64_t>(ManifestHeader{}.magic)) {
    auto manifest = manifest_of_snapshot(disk, path);
    if (!manifest && !path.ends_with(".snp"))
      manifest.error().message += "; to create a manifest file, run `manifest --out FILE`";
    return manifest;
  }
  std::vector<std::byte> bytes(std::min(LOCKSTEP_TRY(disk.size(file.id())), max_manifest_bytes));
  LOCKSTEP_TRY(disk.read(file.id(), 0, bytes));
  return decode_manifest(bytes, path);
}

/// Reads the journal from batch `first_index`, and returns the first stored manifest whose digest satisfies
/// `is_wanted`.
Result<Manifest> manifest_of_journal(Disk& disk, const std::string& directory, std::uint64_t first_index,
                                     const auto& is_wanted) {
  auto reader = JournalReader::open(disk, directory, first_index);
  if (!reader && reader.error().code == ErrorCode::incomplete) reader = JournalReader::open(disk, directory, 0);
  if (!reader) return std::unexpected(reader.error());
  for (;;) {
    const auto batch = LOCKSTEP_TRY(reader->next());
    if (!batch)
      return fail(ErrorCode::incomplete,
                  fmt::format("{}: the journal is empty{}", directory,
                              first_index == 0 ? "" : " after the upgrade; start the node to complete the upgrade"));
    const auto schema = reader->schema(batch->header->schema_id);
    if (is_wanted(xxh3_64(schema))) return decode_manifest(schema, directory);
  }
}

}  // namespace

Result<Manifest> read_manifest(Disk& disk, const std::string& path) {
  if (!disk.list(path)) return manifest_of_file(disk, path);  // The path is not a directory.
  return read_manifest(disk, path, newest_genesis(disk, path).value_or(Genesis()));
}

Result<Manifest> read_manifest(Disk& disk, const std::string& directory, const Genesis& release) {
  const auto is_wanted = [&](std::uint64_t digest) {
    return release.frozen_batch == 0 || digest == release.application;
  };
  auto of_journal = manifest_of_journal(disk, directory, release.frozen_batch, is_wanted);
  if (of_journal) return of_journal;
  const auto snapshots = LOCKSTEP_TRY(list_snapshots(disk, directory));
  for (const std::uint64_t index : snapshots) {
    auto found = manifest_of_snapshot(disk, directory + "/" + snapshot_name(index));
    if (found && xxh3_64(found->encode()) == release.application) return found;
  }
  return of_journal;
}

Result<void> check_application(const Application& application, const Genesis& genesis, Disk& disk,
                               const std::string& directory) {
  if (genesis.application == application.digest()) return {};
  const auto stored = read_manifest(disk, directory, genesis);
  const std::string differences = stored ? "In this program, " + summarize_changes(*stored, application.manifest())
                                         : "The differences are unknown: " + stored.error().message;
  return fail(ErrorCode::incompatible,
              fmt::format("{}: written by a different application or release. {}. Use the executable of release {}",
                          directory, differences, genesis.executable_number()));
}

Result<void> require_schemas(const Application& application) {
  const Manifest::Properties known = application.manifest().properties();
  for (const ActorType& actor : application.actors()) {
    std::vector<const char*> messages;
    for (const Handler& handler : actor.handlers) messages.push_back(handler.message_name);
    for (const CallType& call : actor.calls) messages.insert(messages.end(), {call.request_name, call.answer_name});
    for (const StreamType& stream : actor.streams)
      for (const EventType& event : stream.events) messages.push_back(event.name);
    for (const char* message : messages) {
      if (known.contains(fmt::format("type {}", message))) continue;
      return fail(
          ErrorCode::usage,
          fmt::format("actor {} reads {}, but the program lacks its schema; compile that schema with lockstep-flatc, "
                      "or include NAME_bfbs_generated.h and add `using Schema = ROOTBinarySchema;` to the actor",
                      actor.name, message));
    }
  }
  return {};
}

}  // namespace lockstep
