// SPDX-License-Identifier: Apache-2.0
#include "journal/repair/skips.hpp"

#include <fmt/format.h>

#include <algorithm>
#include <utility>

#include "journal/disk/owned_file.hpp"
#include "journal/format/hash_log.hpp"
#include "journal/read/reader.hpp"
#include "journal/write/append_record.hpp"
#include "journal/write/recovery.hpp"

namespace lockstep {
namespace {

constexpr std::string_view skip_file_prefix = "skip-";

/// Information from the journal that append_skip() needs to validate and record a request to skip a message.
struct SkipContext {
  bool has_batch = false;
  bool is_skipped = false;
  std::uint64_t snapshot_index = 0;
  std::vector<std::byte> schema;
};

Result<SkipContext> read_skip_context(Disk& disk, const std::string& directory, const InvocationId& id) {
  auto reader = LOCKSTEP_TRY(JournalReader::open(disk, directory, 0));
  SkipContext found;
  std::uint64_t schema_id = 0;
  found.snapshot_index = reader.hard_state().snapshot_index;
  for (;;) {
    const auto batch = LOCKSTEP_TRY(reader.next());
    if (!batch) break;
    found.has_batch = found.has_batch || batch->header->index == id.batch;
    found.is_skipped = found.is_skipped || skipped_by(*batch) == id;
    schema_id = batch->header->schema_id;
  }
  const auto schema = reader.schema(schema_id);
  found.schema.assign(schema.begin(), schema.end());
  return found;
}

/// Returns the last batch that has a recorded state hash, or 0.
Result<std::uint64_t> last_hashed_batch(Disk& disk, const std::string& directory) {
  const auto unknown = [](const std::string& reason) {
    return fail(ErrorCode::incomplete,
                reason + "; cannot determine which batches were executed; start the node once to rebuild the hash log");
  };
  if (!LOCKSTEP_TRY(has_hash_log(disk, directory)))
    return unknown(fmt::format("{} has no {}", directory, hash_log_name));
  const auto roots = LOCKSTEP_TRY(read_hash_log(disk, directory));
  if (roots.torn_bytes != 0) return unknown(describe_torn(roots, directory));
  return roots.entries.empty() ? 0 : roots.entries.back().index;
}

Result<void> check_skippable(Disk& disk, const std::string& directory, const InvocationId& id, CrashHistory history,
                             const SkipContext& found) {
  if (!found.has_batch)
    return fail(ErrorCode::usage,
                fmt::format("{}: the journal does not contain batch {}; run `lockstep journal info` to see its range",
                            directory, id.batch));
  if (found.is_skipped)
    return fail(ErrorCode::usage, fmt::format("{}: invocation {} is already skipped", directory, id.text()));
  const std::uint64_t hashed = LOCKSTEP_TRY(last_hashed_batch(disk, directory));
  history.executed_batch = std::max({history.executed_batch, found.snapshot_index, hashed});
  return history.require_skippable(directory, id);
}

}  // namespace

Result<void> CrashHistory::require_skippable(const std::string& directory, const InvocationId& id) const {
  if (has_executed(id))
    return fail(ErrorCode::usage,
                fmt::format("{}: invocation {} was executed earlier, so it cannot be skipped; restart the node "
                            "with a build that does not crash on this invocation",
                            directory, id.text()));
  if (poison == id) return {};
  return fail(ErrorCode::usage,
              fmt::format("{}: no repeated crash is recorded for invocation {}; {}", directory, id.text(),
                          poison ? fmt::format("the node crashed twice on {}, which can be skipped", poison->text())
                                 : "an invocation can be skipped only after it has crashed the node twice"));
}

Result<Skips> read_skips(Disk& disk, const std::string& directory, bool force_scan) {
  auto reader = LOCKSTEP_TRY(JournalReader::open(disk, directory, 0));
  Skips skips{.first_batch = reader.position().index + 1};
  const auto names = LOCKSTEP_TRY(disk.list(directory));
  for (const std::string_view name : names) {
    if (!name.starts_with(skip_file_prefix)) continue;
    const auto id = InvocationId::parse(name.substr(skip_file_prefix.size()));
    if (id && id->batch >= skips.first_batch) skips.unrecorded.push_back(*id);
  }
  skips.all = skips.unrecorded;
  if (!force_scan && skips.all.empty() && (reader.hard_state().flags & hard_state_has_skips) == 0) return skips;
  for (;;) {
    const auto batch = LOCKSTEP_TRY(reader.next());
    if (!batch) break;
    if (!is_skip(*batch)) continue;
    const auto id = skipped_by(*batch);
    if (!id)
      return fail(ErrorCode::incompatible,
                  fmt::format("{}: the skip record at seq {} has an unsupported format; use the version that wrote it",
                              directory, batch->header->first_seq));
    skips.all.push_back(*id);
    std::erase(skips.unrecorded, *id);
  }
  std::ranges::sort(skips.all);
  skips.all.erase(std::ranges::unique(skips.all).begin(), skips.all.end());
  return skips;
}

Result<void> store_skip(Disk& disk, const std::string& directory, const InvocationId& id) {
  const std::string path = fmt::format("{}/{}{}", directory, skip_file_prefix, id.text());
  const auto file = LOCKSTEP_TRY(OwnedFile::open(disk, path, OpenMode::append));
  LOCKSTEP_TRY(disk.sync(file.id()));
  return disk.sync_directory(directory);
}

Result<std::uint64_t> append_skip(Disk& disk, const std::string& directory, const InvocationId& id,
                                  const CrashHistory& history, std::int64_t now_ns, const JournalOptions& options,
                                  std::vector<Finding>* findings) {
  SkipContext found;
  const auto validate = [&](bool) -> Result<void> {
    const auto state = LOCKSTEP_TRY(load_hard_state(disk, directory));
    if (state.replica_id != 0)
      return fail(ErrorCode::usage,
                  fmt::format("{} belongs to member {} of a cluster; start the members and run "
                              "`lockstep skip {} --admin ADDRESS` with the admin address of a halted member",
                              directory, state.replica_id, id.text()));
    found = LOCKSTEP_TRY(read_skip_context(disk, directory, id));
    return check_skippable(disk, directory, id, history, found);
  };
  auto recovered =
      LOCKSTEP_TRY(recover(disk, {.directory = directory, .create = false, .before_changes = validate}, findings));

  // Set the flag before appending the record, because replay looks for skip records only if the flag is set.
  HardState flagged = recovered.hard_state.value();
  flagged.flags |= hard_state_has_skips;
  LOCKSTEP_TRY(recovered.hard_state.store(flagged));

  const auto batch = LOCKSTEP_TRY(append_record(disk, std::move(recovered), {.kind = RecordKind::skip},
                                                std::as_bytes(std::span(&id, 1)), now_ns, found.schema, options));
  return batch.first_seq;
}

}  // namespace lockstep
