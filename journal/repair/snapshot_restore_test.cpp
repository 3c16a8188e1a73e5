// SPDX-License-Identifier: Apache-2.0
#include "journal/repair/snapshot_restore.hpp"

#include <doctest/doctest.h>

#include "base/testing/results.hpp"
#include "journal/format/directory.hpp"
#include "journal/format/hard_state.hpp"
#include "journal/format/hash_log.hpp"
#include "journal/repair/inspect.hpp"
#include "journal/repair/repair.hpp"
#include "journal/snapshot/snapshots.hpp"
#include "journal/testing/example_snapshot.hpp"
#include "journal/testing/journal_run.hpp"
#include "journal/testing/memory_disk.hpp"
#include "journal/write/maintenance.hpp"

namespace lockstep::snapshot_restore_test {

const std::string source = "source";
const std::string target = "target";

/// A multi-segment journal with one snapshot.
struct Source {
  explicit Source(std::uint64_t snapshot) : index(snapshot) {
    auto run = must(JournalRun::start(disk, source, history, 7));
    for (int i = 0; i < 60; ++i) REQUIRE(run->append_random());
    REQUIRE(run->writer().close());
    const ExampleSnapshot example(position_after(history[index - 1]), run->writer().hard_state().cluster_id,
                                  {{600}, {528, 9000}});
    REQUIRE(example.write(disk, source));
  }
  [[nodiscard]] SnapshotRestore request(bool with_journal) const {
    SnapshotRestore restore{source + "/" + snapshot_name(index), target, std::nullopt};
    if (with_journal) restore.journal = source;
    return restore;
  }

  std::uint64_t index;
  MemoryDisk disk;
  std::vector<BatchHeader> history;
};

/// Checks that the restored directory starts from snapshot `index`, ends at batch `last` and accepts appends.
void check_resumes(MemoryDisk& disk, const std::vector<BatchHeader>& history, std::uint64_t last, std::uint64_t index) {
  for (int start = 0; start < 2; ++start) {
    auto choice = must(choose_snapshot(disk, target));
    REQUIRE(choice.snapshot);
    CHECK(choice.snapshot->header().index == index);
    auto recovered = must(recover(disk, {.directory = target, .seed = 3}));
    CHECK(recovered.position == position_after(history[last - 1]));
  }
  std::vector<BatchHeader> after(history.begin(), history.begin() + static_cast<std::ptrdiff_t>(last));
  auto run = must(JournalRun::start(disk, target, after, 8));
  for (int i = 0; i < 5; ++i) REQUIRE(run->append_random());
  REQUIRE(run->writer().close());
  run.reset();
  auto reader = must(JournalReader::open(disk, target, index + 1));
  std::uint64_t read = index;
  for (auto batch = reader.next(); batch && *batch; batch = reader.next()) {
    CHECK((*batch)->header->chain == after[read].chain);
    ++read;
  }
  CHECK(read == last + 5);
}

TEST_CASE("a data directory restored from only a snapshot resumes at the batch after the snapshot") {
  Source from(20);
  REQUIRE(restore_directory(from.disk, from.request(false)));
  check_resumes(from.disk, from.history, 20, 20);
}

TEST_CASE("restore holds the directory locks") {
  Source from(20);
  SUBCASE("the target is locked throughout") {
    from.disk.watch_lock(target);
  }
  SUBCASE("the source is locked while segments are copied") {
    from.disk.watch_lock(source, segment_name(1).substr(segment_name(1).rfind('.')));
  }
  REQUIRE(restore_directory(from.disk, from.request(true)));
  CHECK(from.disk.lock_was_held());
}

TEST_CASE("inspection reports a pruned journal as corrupt while its only snapshot is damaged or missing") {
  Source from(20);
  REQUIRE(restore_directory(from.disk, from.request(true)));
  REQUIRE(load_hard_state(from.disk, target)->oldest_segment_id > 1);
  const auto inspect = [&] { return inspect_journal(from.disk, target, InspectDepth::state).value(); };
  CHECK(inspect().valid());
  const std::string path = target + "/" + snapshot_name(20);
  const std::vector<std::byte> whole = from.disk.content(path);
  const auto check_named = [&] {
    CHECK_FALSE(inspect().valid());
    REQUIRE(inspect().findings.size() == 1);
    CHECK(inspect().findings[0].tail == TailClass::corrupt);
    CHECK(inspect().findings[0].evidence.find("copy one of its snapshots") != std::string::npos);
  };
  from.disk.flip_bit(path, 5000 * 8);
  check_named();
  REQUIRE(from.disk.remove(path));
  check_named();
  from.disk.put(path, whole);
  CHECK(inspect().valid());
}

TEST_CASE("a gap at the start of a pruned journal does not name the pruned batches") {
  Source from(20);
  REQUIRE(restore_directory(from.disk, from.request(true)));
  const std::string oldest = target + "/" + segment_name(must(load_hard_state(from.disk, target)).oldest_segment_id);
  from.disk.flip_bit(oldest, 8 * (sizeof(SegmentHeader) + offsetof(BlockHeader, index)));

  const std::string text = describe(must(find_gaps(from.disk, target)).at(0));

  CHECK_MESSAGE(text.contains("the oldest retained batches up to "), text);
}

TEST_CASE("a directory restored with a journal resumes at the end of that journal") {
  for (const std::uint64_t index : {1U, 20U, 59U, 60U}) {
    CAPTURE(index);
    Source from(index);
    REQUIRE(restore_directory(from.disk, from.request(true)));
    check_resumes(from.disk, from.history, 60, index);
  }
}

TEST_CASE("the restored hash log holds the snapshot's hashes and the later entries of the original hash log") {
  Source from(20);
  const HardState state = load_hard_state(from.disk, source).value();
  const SnapshotHeader header = SnapshotReader::open(from.disk, from.request(false).snapshot)->header();
  const auto entry = [&](std::uint64_t index, HashKind kind) {
    HashEntry made;
    made.kind = kind;
    made.index = index;
    made.state_root = index == header.index ? header.root : Digest{index, 1};
    made.effects = index == header.index ? header.effects : Digest{index, 2};
    made.chain = index == header.index ? header.chain : Digest{index, 3};
    return made;
  };
  Digest at_snapshot = header.root;
  {
    auto log = must(HashLog::open(from.disk, source, state.cluster_id, state.replica_id, 60));
    REQUIRE(log.append(entry(10, HashKind::checkpoint)));
    HashEntry same = entry(20, HashKind::checkpoint);
    SUBCASE("the state hash in the original hash log matches the snapshot") {}
    SUBCASE("restore fails if the original hash log has a different state hash for the snapshot's batch") {
      at_snapshot.low ^= 1;
    }
    same.state_root = at_snapshot;
    REQUIRE(log.append(same));
    REQUIRE(log.append(entry(40, HashKind::checkpoint)));
    REQUIRE(log.append(entry(60, HashKind::closing)));
  }
  if (at_snapshot != header.root) {
    check_error(restore_directory(from.disk, from.request(true)), ErrorCode::diverged);
    CHECK_FALSE(from.disk.list(target));
    return;
  }
  REQUIRE(restore_directory(from.disk, from.request(true)));
  const auto content = must(read_hash_log(from.disk, target));
  REQUIRE(content.entries.size() == 3);
  CHECK(content.entries[0].kind == HashKind::resumed);
  CHECK(content.entries[0].state_root == header.root);
  CHECK(content.entries[1].index == 40);
  CHECK(content.entries[2].kind == HashKind::closing);

  clear_data_directory(from.disk, target);
  REQUIRE(restore_directory(from.disk, from.request(false)));
  CHECK(read_hash_log(from.disk, target)->entries.size() == 1);
}

TEST_CASE("restore fails if the source's hash log is unusable") {
  Source from(20);
  const HardState state = load_hard_state(from.disk, source).value();
  const std::string path = source + "/" + hash_log_name;
  std::string_view why;
  SUBCASE("the hash log's header is corrupt") {
    REQUIRE(HashLog::open(from.disk, source, state.cluster_id, state.replica_id, 60));
    from.disk.overwrite(path, 0, std::vector(sizeof(HashLogHeader), std::byte{0x5a}));
    why = "the header is corrupt";
  }
  SUBCASE("the hash log's last entry is corrupt") {
    REQUIRE(HashLog::open(from.disk, source, state.cluster_id, state.replica_id, 60));
    from.disk.overwrite(path, sizeof(HashLogHeader), std::vector(sizeof(HashEntry), std::byte{0x5a}));
    why = "the last 128 bytes are corrupt";
  }
  SUBCASE("the hash log belongs to another cluster") {
    REQUIRE(HashLog::open(from.disk, source, ClusterId{7, 7}, state.replica_id, 60));
    why = "belongs to another cluster";
  }
  const auto rejected = must_fail(restore_directory(from.disk, from.request(true)));
  CHECK(rejected.message.find(why) != std::string::npos);
  CHECK_FALSE(from.disk.list(target));
  REQUIRE(from.disk.remove(path));
  CHECK(restore_directory(from.disk, from.request(true)));
}

/// Writes a journal that diverges from the source after batch `equal_up_to`.
void write_fork(MemoryDisk& disk, const std::string& directory, const Source& from, std::uint64_t equal_up_to) {
  const ExampleSnapshot common(position_after(from.history[equal_up_to - 1]),
                               load_hard_state(disk, source).value().cluster_id, {{600}});
  REQUIRE(disk.make_directory("common"));
  REQUIRE(common.write(disk, "common"));
  REQUIRE(restore_directory(disk, {"common/" + snapshot_name(equal_up_to), directory, std::nullopt}));
  std::vector<BatchHeader> fork(from.history.begin(), from.history.begin() + static_cast<std::ptrdiff_t>(equal_up_to));
  auto run = must(JournalRun::start(disk, directory, fork, 99));
  for (int i = 0; i < 40; ++i) REQUIRE(run->append_random());
  REQUIRE(run->writer().close());
}

// These tests (case T32 in tests/faults/cases.md) cover an operator who restores or copies a snapshot next to a journal
// that conflicts with it. The consensus layer handles snapshots sent by a leader.

TEST_CASE("T32: restore rejects a non-empty target directory") {
  Source from(30);
  write_fork(from.disk, target, from, 10);
  SUBCASE("the target directory holds a journal whose batches differ from the source's") {}
  SUBCASE("the target directory already holds a copy of the source journal") {
    clear_data_directory(from.disk, target);
    REQUIRE(restore_directory(from.disk, from.request(true)));
  }
  SUBCASE("the target directory holds files from an interrupted restore") {
    REQUIRE(from.disk.remove(target + "/hardstate"));
  }
  SUBCASE("the target holds an unrelated file") {
    clear_data_directory(from.disk, target);
    from.disk.put(target + "/x", {});
  }
  const MemoryDisk before = from.disk.copy();
  for (const bool with_journal : {false, true}) {
    check_error(restore_directory(from.disk, from.request(with_journal)), ErrorCode::usage, "target is not empty");
    CHECK(from.disk.has_files_of(before));
  }
}

TEST_CASE("T32: restore rejects a journal that does not match the snapshot and leaves no files") {
  Source from(30);
  SnapshotRestore request = from.request(true);
  ErrorCode expected = ErrorCode::incompatible;
  SUBCASE("the journal's batches differ from those that produced the snapshot") {
    write_fork(from.disk, "other", from, 10);
    request.journal = "other";
  }
  SUBCASE("the journal ends at the snapshot with a different chain hash") {
    JournalPosition at = position_after(from.history.back());
    at.chain.low ^= 1;
    const ExampleSnapshot forked(at, load_hard_state(from.disk, source).value().cluster_id, {{600}});
    REQUIRE(from.disk.make_directory("forked"));
    REQUIRE(forked.write(from.disk, "forked"));
    request.snapshot = "forked/" + snapshot_name(60);
  }
  SUBCASE("the journal belongs to another cluster") {
    const ExampleSnapshot foreign(position_after(from.history[29]), {1, 2}, {{600}});
    REQUIRE(from.disk.make_directory("foreign"));
    REQUIRE(foreign.write(from.disk, "foreign"));
    request.snapshot = "foreign/" + snapshot_name(30);
  }
  SUBCASE("the journal ends before the snapshot") {
    expected = ErrorCode::corrupt;
    REQUIRE(from.disk.make_directory("later"));
    const JournalPosition at{200, 5000, from.history.back().last_time_ns, {7, 7}};
    const ExampleSnapshot later(at, load_hard_state(from.disk, source).value().cluster_id, {{600}});
    REQUIRE(later.write(from.disk, "later"));
    request.snapshot = "later/" + snapshot_name(200);
  }
  SUBCASE("the journal starts after the snapshot") {
    expected = ErrorCode::incomplete;
    write_fork(from.disk, "other", from, 59);
    request.journal = "other";
  }
  SUBCASE("the journal does not exist") {
    expected = ErrorCode::io;
    request.journal = "nowhere";
  }
  const auto rejected = must_fail(restore_directory(from.disk, request));
  CHECK_MESSAGE(rejected.code == expected, rejected.message);
  CHECK_FALSE(from.disk.list(target));  // The target directory was removed.
  // A correct restore still succeeds after the failure.
  CHECK(restore_directory(from.disk, from.request(true)));
}

TEST_CASE("T32: startup rejects a snapshot taken from a journal with different batches") {
  Source from(30);
  write_fork(from.disk, target, from, 10);
  const auto bytes = from.disk.bytes(source + "/" + snapshot_name(30));
  from.disk.put(target + "/" + snapshot_name(30), {bytes.begin(), bytes.end()});
  check_error(choose_snapshot(from.disk, target), ErrorCode::incompatible);
}

TEST_CASE("the directory guard removes only newly created directories") {
  MemoryDisk disk;
  REQUIRE(disk.make_directory("/there"));
  for (const std::string path : {"/there/a/b", "/there/a/b/", "/elsewhere/x"}) {
    CAPTURE(path);
    NewDirectoryGuard made(disk, path);
    CHECK(made.was_empty());
    REQUIRE(disk.make_directory(path));
  }
  CHECK(disk.list("/there"));
  for (const char* gone : {"/there/a/b", "/there/a", "/elsewhere/x", "/elsewhere"}) CHECK_FALSE(disk.list(gone));
  disk.put("/there/file", {});
  {
    NewDirectoryGuard made(disk, "/there/file");
  }
  {
    NewDirectoryGuard made(disk, "/there");
    CHECK_FALSE(made.was_empty());
  }
  CHECK(disk.list("/there")->size() == 1);
}

TEST_CASE("restore rejects a corrupt snapshot") {
  Source from(30);
  from.disk.put(source + "/" + snapshot_name(20), {});
  check_error(restore_directory(from.disk, {source + "/" + snapshot_name(20), target, std::nullopt}),
              ErrorCode::corrupt);
}

TEST_CASE("T32: startup never accepts a partial restore after a power cut or error at any step") {
  for (const bool with_journal : {false, true}) {
    CAPTURE(with_journal);
    std::size_t whole = 0;
    std::size_t rejected = 0;
    Source counted(20);
    const std::uint64_t before = counted.disk.operations();
    REQUIRE(restore_directory(counted.disk, counted.request(with_journal)));
    const std::uint64_t operations = counted.disk.operations() - before;
    const std::uint64_t last = with_journal ? 60 : 20;
    for (std::uint64_t at = 1; at <= operations; ++at) {
      CAPTURE(at);
      Source from(20);
      from.disk.fail_at(at, MemoryDisk::Fault::power_cut, EIO);
      const bool done = restore_directory(from.disk, from.request(with_journal)).has_value();
      for (std::uint64_t seed = 1; seed <= 8; ++seed) {
        MemoryDisk after = from.disk.after_power_cut(seed);
        // List the files before recovery, which would create a new journal if the directory is empty.
        const auto left = list_journal(after, target);
        auto recovered = recover(after, {.directory = target, .seed = 3});
        CHECK((recovered || !done));
        if (left->is_incomplete()) CHECK_FALSE(recovered);
        if (recovered && left->has_hard_state) {
          CHECK(recovered->position.index == last);
          CHECK(choose_snapshot(after, target)->snapshot->header().index == 20);
          ++whole;
        }
        if (!recovered) ++rejected;
      }
      Source full(20);
      full.disk.fail_at(at, MemoryDisk::Fault::error, ENOSPC);
      if (restore_directory(full.disk, full.request(with_journal))) continue;
      CHECK_FALSE(full.disk.list(target));  // The target directory was removed.
      CHECK(restore_directory(full.disk, full.request(with_journal)));
    }
    CHECK(whole > 0);
    CHECK(rejected > 0);
  }
}

TEST_CASE("the journal's size and age limits determine the oldest segment to keep") {
  Source from(20);
  const auto keep = [&](const Retention& retention) {
    return first_batch_to_keep(must(read_segment_spans(from.disk, source)), retention,
                               from.history.back().last_time_ns);
  };
  CHECK(keep({.max_bytes = UINT64_MAX, .max_age_ns = 0}) == 0);
  const std::uint64_t least = keep({.max_bytes = 0, .max_age_ns = 0});
  CHECK(least > 1);
  CHECK(least <= 60);
  const std::uint64_t more = keep({.max_bytes = 2 * min_segment_bytes, .max_age_ns = 0});
  CHECK(more < least);
  CHECK(keep({.max_bytes = UINT64_MAX, .max_age_ns = 1}) == least);
}

TEST_CASE("choosing the oldest segment to keep reads only the start of each segment") {
  MemoryDisk disk;
  std::vector<BatchHeader> history;
  JournalOptions options = small_journal;
  options.segment_bytes = 1 << 20;
  const auto run = must(JournalRun::start(disk, source, history, 7, options));
  for (int i = 0; i < 400; ++i) REQUIRE(run->write_batch({1500, 1500, 1500, 1500}));
  const std::size_t segments = must(list_journal(disk, source)).segments.size();
  REQUIRE(segments >= 4);

  const std::uint64_t before = disk.faults().bytes_read();
  CHECK(first_batch_to_keep(must(read_segment_spans(disk, source)), {.max_bytes = UINT64_MAX}, 0) == 0);
  CHECK(disk.faults().bytes_read() - before < (segments + 4) * 32 * 1024);
}

TEST_CASE("a corrupt segment does not shorten the journal that is kept") {
  Source from(20);
  const std::uint64_t second = must(list_journal(from.disk, source)).segments.at(1);
  from.disk.flip_bit(source + "/" + segment_name(second), 8 * (sizeof(SegmentHeader) + offsetof(BlockHeader, index)));
  CHECK(first_batch_to_keep(must(read_segment_spans(from.disk, source)), {.max_bytes = UINT64_MAX}, 0) == 0);
}

}  // namespace lockstep::snapshot_restore_test
