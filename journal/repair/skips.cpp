// SPDX-License-Identifier: Apache-2.0
#include "journal/repair/skips.hpp"

#include <fmt/format.h>

#include <algorithm>
#include <optional>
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

/// What a skip needs to know of the journal it is added to.
struct Surroundings {
  std::uint64_t batch = 0;  ///< that holds the sequence number; 0 when none does
  std::uint64_t snapshot_index = 0;
  bool skipped = false;  ///< already
  std::vector<std::byte> schema;
};

Result<Surroundings> look_around(Disk& disk, const std::string& directory, std::uint64_t seq) {
  auto reader = LOCKSTEP_TRY(JournalReader::open(disk, directory, 0));
  Surroundings found;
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

Result<void> check_legal(Disk& disk, const std::string& directory, std::uint64_t seq,
                         std::optional<std::uint64_t> deadly, const Surroundings& found) {
  if (found.batch == 0)
    return fail(ErrorCode::usage, fmt::format("{}: the journal holds no seq {}; `lockstep journal info` says which it "
                                              "holds",
                                              directory, seq));
  if (found.skipped) return fail(ErrorCode::usage, fmt::format("{}: seq {} is skipped already", directory, seq));
  // The snapshot too: a power cut may take the end of the hash log, never a snapshot that the hard state names.
  if (found.batch <= found.snapshot_index)
    return fail(ErrorCode::usage, fmt::format("{}: seq {} was executed: it is in the snapshot of batch {}", directory,
                                              seq, found.snapshot_index));
  const auto has_roots = LOCKSTEP_TRY(has_hash_log(disk, directory));
  if (!has_roots)
    return fail(ErrorCode::incomplete, fmt::format("{} has no {}, so it cannot be told whether seq {} was executed; "
                                                   "start the node once, which makes it anew",
                                                   directory, hash_log_name, seq));
  const auto roots = LOCKSTEP_TRY(read_hash_log(disk, directory));
  if (roots.torn_bytes != 0)
    return fail(ErrorCode::incomplete,
                fmt::format("{}, so it cannot be told whether seq {} was executed; start the node "
                            "once, which derives it again",
                            describe_torn(roots, directory), seq));
  if (!roots.entries.empty() && roots.entries.back().last_seq >= seq)
    return fail(ErrorCode::usage,
                fmt::format("{}: seq {} was executed: a state root is recorded at seq {}. Passing over it now would "
                            "make another history of it",
                            directory, seq, roots.entries.back().last_seq));
  if (deadly != seq)
    return fail(ErrorCode::usage,
                fmt::format("{}: nothing shows that the program dies of seq {}; {}", directory, seq,
                            deadly ? fmt::format("it died twice of seq {}, which can be passed over", *deadly)
                                   : "only a message that it died of twice, and halts before, can be passed over"));
  return {};
}

}  // namespace

Result<std::vector<std::uint64_t>> read_skips(Disk& disk, const std::string& directory, bool look) {
  std::vector<std::uint64_t> skips;
  auto reader = LOCKSTEP_TRY(JournalReader::open(disk, directory, 0));
  if (!look && (reader.hard_state().flags & hard_state_has_skips) == 0) return skips;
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
                                  std::optional<std::uint64_t> deadly, std::int64_t now_ns,
                                  const JournalOptions& options, std::vector<Finding>* findings) {
  Surroundings found;
  const auto look = [&](bool) -> Result<void> {
    const auto state = LOCKSTEP_TRY(look_at_hard_state(disk, directory));
    if (state.replica_id != 0)
      return fail(ErrorCode::usage,
                  fmt::format("{}: of member {} of a cluster, whose history all members decide together: nothing is "
                              "added to the journal of one; serve all with a mended program",
                              directory, state.replica_id));
    found = LOCKSTEP_TRY(look_around(disk, directory, seq));
    return check_legal(disk, directory, seq, deadly, found);
  };
  auto recovered = LOCKSTEP_TRY(recover(disk, {.directory = directory, .create = false, .consent = look}, findings));

  // The flag first: one without a skip costs a look, a skip without the flag would be overlooked.
  HardState flagged = recovered.hard_state.value();
  flagged.flags |= hard_state_has_skips;
  LOCKSTEP_TRY(recovered.hard_state.store(flagged));

  const auto batch = LOCKSTEP_TRY(append_record(disk, std::move(recovered), {.kind = RecordKind::skip, .key = seq}, {},
                                                now_ns, found.schema, options));
  return batch.first_seq;
}

}  // namespace lockstep
