// SPDX-License-Identifier: Apache-2.0
#include "journal/repair/skips.hpp"

#include <fmt/format.h>

#include <algorithm>
#include <utility>

#include "journal/format/hash_log.hpp"
#include "journal/read/reader.hpp"
#include "journal/write/append_record.hpp"
#include "journal/write/recovery.hpp"

namespace lockstep {
namespace {

bool holds(const BatchHeader& batch, std::uint64_t seq) {
  return batch.first_seq <= seq && seq < batch.first_seq + batch.record_count;
}

/// Information read from the journal to decide whether a message can be skipped and to record the decision.
struct SkipContext {
  std::uint64_t batch = 0;  ///< Index of the batch that contains the message, or 0.
  std::uint64_t snapshot_index = 0;
  bool skipped = false;  ///< The message is already marked as skipped.
  std::vector<std::byte> schema;
};

Result<SkipContext> read_skip_context(Disk& disk, const std::string& directory, std::uint64_t seq) {
  auto reader = LOCKSTEP_TRY(JournalReader::open(disk, directory, 0));
  SkipContext found;
  std::uint64_t schema_id = 0;
  found.snapshot_index = reader.hard_state().snapshot_index;
  for (;;) {
    const auto batch = LOCKSTEP_TRY(reader.next());
    if (!batch) break;
    const BatchHeader& header = *batch->header;
    if (holds(header, seq)) found.batch = header.index;
    schema_id = header.schema_id;
    RecordCursor records(batch->payload);
    while (const auto record = records.next())
      found.skipped = found.skipped || (record->header->kind == RecordKind::skip && record->header->key == seq);
  }
  const auto schema = reader.schema(schema_id);
  found.schema.assign(schema.begin(), schema.end());
  return found;
}

Result<void> check_skippable(Disk& disk, const std::string& directory, std::uint64_t seq,
                             std::optional<std::uint64_t> poison_seq, const SkipContext& found) {
  if (found.batch == 0)
    return fail(ErrorCode::usage,
                fmt::format("{}: the journal does not contain seq {}; run `lockstep journal info` to see its range",
                            directory, seq));
  if (found.skipped) return fail(ErrorCode::usage, fmt::format("{}: seq {} is already skipped", directory, seq));
  // A message included in the snapshot was executed, even if a power cut lost the state hashes that would show this.
  if (found.batch <= found.snapshot_index)
    return fail(ErrorCode::usage,
                fmt::format("{}: seq {} was executed and cannot be skipped: it is included in the snapshot of batch {}",
                            directory, seq, found.snapshot_index));
  if (!LOCKSTEP_TRY(has_hash_log(disk, directory)))
    return fail(
        ErrorCode::incomplete,
        fmt::format(
            "{} has no {}; cannot determine whether seq {} was executed; start the node once to rebuild the hash log",
            directory, hash_log_name, seq));
  const auto roots = LOCKSTEP_TRY(read_hash_log(disk, directory));
  if (roots.torn_bytes != 0)
    return fail(
        ErrorCode::incomplete,
        fmt::format("{}; cannot determine whether seq {} was executed; start the node once to rebuild the hash log",
                    describe_torn(roots, directory), seq));
  if (!roots.entries.empty() && roots.entries.back().last_seq >= seq)
    return fail(ErrorCode::usage,
                fmt::format("{}: seq {} was executed and cannot be skipped: a state hash is recorded at seq {}",
                            directory, seq, roots.entries.back().last_seq));
  if (poison_seq != seq)
    return fail(
        ErrorCode::usage,
        fmt::format("{}: no repeated crash is recorded for seq {}; {}", directory, seq,
                    poison_seq ? fmt::format("the node crashed twice on seq {}, which can be skipped", *poison_seq)
                               : "a message can be skipped only after it has crashed the node twice"));
  return {};
}

}  // namespace

Result<std::vector<std::uint64_t>> read_skips(Disk& disk, const std::string& directory, bool force_scan) {
  std::vector<std::uint64_t> skips;
  auto reader = LOCKSTEP_TRY(JournalReader::open(disk, directory, 0));
  if (!force_scan && (reader.hard_state().flags & hard_state_has_skips) == 0) return skips;
  for (;;) {
    const auto batch = LOCKSTEP_TRY(reader.next());
    if (!batch) break;
    RecordCursor records(batch->payload);
    while (const auto record = records.next())
      if (record->header->kind == RecordKind::skip) skips.push_back(record->header->key);
  }
  std::ranges::sort(skips);
  const auto repeated = std::ranges::unique(skips);
  skips.erase(repeated.begin(), repeated.end());
  return skips;
}

Result<std::uint64_t> append_skip(Disk& disk, const std::string& directory, std::uint64_t seq,
                                  std::optional<std::uint64_t> poison_seq, std::int64_t now_ns,
                                  const JournalOptions& options, std::vector<Finding>* findings) {
  SkipContext found;
  const auto validate = [&](bool) -> Result<void> {
    const auto state = LOCKSTEP_TRY(load_hard_state(disk, directory));
    if (state.replica_id != 0)
      return fail(ErrorCode::usage, fmt::format("{} belongs to member {} of a cluster; only a standalone node can skip "
                                                "messages; deploy a fixed program to all members",
                                                directory, state.replica_id));
    found = LOCKSTEP_TRY(read_skip_context(disk, directory, seq));
    return check_skippable(disk, directory, seq, poison_seq, found);
  };
  auto recovered =
      LOCKSTEP_TRY(recover(disk, {.directory = directory, .create = false, .before_changes = validate}, findings));

  // Set the flag before appending the record, because replay looks for skipped messages only if the flag is set.
  HardState flagged = recovered.hard_state.value();
  flagged.flags |= hard_state_has_skips;
  LOCKSTEP_TRY(recovered.hard_state.store(flagged));

  const auto batch = LOCKSTEP_TRY(append_record(disk, std::move(recovered), {.kind = RecordKind::skip, .key = seq}, {},
                                                now_ns, found.schema, options));
  return batch.first_seq;
}

}  // namespace lockstep
