// SPDX-License-Identifier: Apache-2.0
#include "replay/debugger/state_report.hpp"

#include <doctest/doctest.h>

#include "base/testing/results.hpp"
#include "base/text.hpp"
#include "journal/testing/memory_disk.hpp"
#include "lockstep/table.hpp"
#include "replay/testing/journal_directory.hpp"
#include "replay/testing/tally_history.hpp"
#include "runtime/testing/purse.hpp"

namespace lockstep::state_diff_test {

using namespace testing;

/// A test journal. Records 2 and 3 each create a Purse actor. Record 4 is a payment in which the payer's answered()
/// handler fails. Record 5 changes no field.
Result<std::unique_ptr<StateSource>> state_in(const StateAccess& access, const std::string& path,
                                              const std::string& at) {
  const auto directory = LOCKSTEP_TRY(DataDirectory::open(access.disk, path));
  return open_state(access, directory, LOCKSTEP_TRY(directory.resolve(at)));
}

Result<StatePair> open_replicas(const StateAccess& access, const std::string& a, const std::string& b,
                                const std::string& at) {
  const auto left = LOCKSTEP_TRY(DataDirectory::open(access.disk, a));
  const auto right = LOCKSTEP_TRY(DataDirectory::open(access.disk, b));
  const Position position = LOCKSTEP_TRY(common_position(left, right, at, access.application != nullptr));

  StatePair pair;
  pair.left = LOCKSTEP_TRY(open_state(access, left, position));
  pair.right = LOCKSTEP_TRY(open_state(access, right, position));
  LOCKSTEP_TRY(require_replicas(pair, a, b));
  return pair;
}

struct Purses {
  void write(const std::string& path, std::int64_t opening_balance = 100) {
    MemoryJournal journal(Genesis({.shards = 2, .checkpoint_interval = 1}, purses.digest()), purses.schema_id(), 0);
    MessageBuilder builder(256);
    const auto add = [&](std::uint64_t key, std::uint32_t type, std::span<const std::byte> payload) {
      journal.add({ref<Purse>(key).address(), type}, payload, 0);
      journal.seal(0);
    };
    for (const std::uint64_t key : {1U, 2U})
      add(key, message_id<Deposit>, builder.encode<Deposit>(60U, opening_balance));
    add(1, message_id<Do>, builder.encode<Do>(std::to_underlying(PayFault::answered_throws), 2U, 30U, ""));
    add(2, message_id<Bump>, builder.encode<Bump>(0));
    REQUIRE(write_data_directory(disk, path, purses, journal, {4}));
  }
  StateDiff between(const char* from, const char* to, const char* path = "") {
    return must(diff_states(*must(state_in(access, "a", from)), *must(state_in(access, "a", to)), path));
  }

  const Application& purses = application<Purse>();
  MemoryDisk disk;
  StateAccess access{disk, &purses};
};

TEST_CASE_FIXTURE(Purses, "a state diff lists fields, open calls and new actors") {
  write("a");
  const StateDiff payment = between("2", "4");
  REQUIRE(payment.entries.size() == 4);
  CHECK(payment.entries[0].path == "purse/1.balance");
  CHECK(payment.entries[0].left->text == "100");
  CHECK(payment.entries[0].right->text == "70");
  CHECK(payment.entries[2].right->text.contains("30} to purse/2, answered() trapped 1 time, next attempt"));
  CHECK(payment.entries[3].path == "purse/2");
  CHECK_FALSE(payment.entries[3].left);
  CHECK(between("2", "4", "purse/1.outcomes").verdict == StateDiff::Verdict::equal);
  CHECK(between("4", "5").verdict == StateDiff::Verdict::equal);
}

TEST_CASE_FIXTURE(Purses, "directories with different journals are not compared as replicas") {
  write("a");
  write("b", 200);
  check_error(open_replicas(access, "a", "b", ""), ErrorCode::incompatible, "not replicas");
}

TEST_CASE_FIXTURE(Purses, "a corrupt image in a snapshot is neither shown nor compared") {
  write("a");
  const std::string path = "a/" + snapshot_name(4);
  const auto snapshot = must(SnapshotReader::open(disk, path));
  for (const SnapshotArena& arena : snapshot.arenas())
    if (arena.actor_type != 0)
      disk.overwrite(path, arena.offset + sizeof(ArenaHeader) + sizeof(ActorHeader), std::vector{std::byte{1}});
  const StatePair pair = StatePair{must(open_state(access, path, "")), must(open_state(access, path, ""))};
  check_error(diff_states(*pair.left, *pair.right, ""), ErrorCode::corrupt, "the state of purse/");
  check_error(diff_states(*pair.left, *pair.right, "purse/1"), ErrorCode::corrupt, "purse/1");
  check_error(diff_states(*must(state_in(access, "a", "3")), *pair.right, ""), ErrorCode::corrupt, "purse/1");
  check_error(show_state(*pair.left, "purse/2"), ErrorCode::corrupt, "purse/2");
  CHECK(must(show_state(*must(state_in(access, "a", "4")), "purse/1.balance")).value->text == "70");
}

TEST_CASE_FIXTURE(Purses, "two directories are compared at the given position, or at their newest common snapshot") {
  write("a");
  write("b");
  const auto seq_of = [](const StatePair& pair) {
    CHECK(pair.left->position() == pair.right->position());
    return pair.left->position().seq;
  };
  CHECK(seq_of(must(open_replicas(access, "a", "b", "3"))) == 3);
  CHECK(seq_of(must(open_replicas(access, "a", "b", "start"))) == 0);
  CHECK(seq_of(must(open_replicas({disk}, "a", "b", ""))) == 4);
  REQUIRE(disk.remove("b/" + snapshot_name(4)));
  check_error(open_replicas({disk}, "a", "b", ""), ErrorCode::incomplete, "executable");
}

TEST_CASE_FIXTURE(Purses, "a position or an offset that a snapshot does not have is rejected") {
  write("a");
  const std::string path = "a/" + snapshot_name(4);
  check_error(open_state(access, path, "3"), ErrorCode::usage, "holds only the state at");
  check_error(show_state(*must(open_state(access, path, "4")), "", {.offset = 2}), ErrorCode::usage,
              "offset 2 is past the end");
}

TEST_CASE_FIXTURE(TallyHistory, "a state diff lists a cancelled timer and a call that awaits its outcome") {
  for (const std::uint64_t key : {1U, 2U}) send<Purse, Deposit>(key, 0U, 50);
  batch(1, Tally::arm, 60);
  batch(1, Tally::disarm);
  send<Purse, Do>(1, std::to_underlying(PayFault::none), 2U, 10U, "");
  seal();
  write();
  const auto last_difference = [&](const char* from, const char* to, const char* path) {
    const StateAccess access{disk, &program};
    const StateDiff diff =
        must(diff_states(*must(state_in(access, "data", from)), *must(state_in(access, "data", to)), path));
    REQUIRE(!diff.entries.empty());
    return diff.entries.back();
  };
  const StateDiff::Entry timer = last_difference("4", "5", "tally/1");
  CHECK(timer.path.starts_with("tally/1 timer "));
  CHECK(timer.left.value().text.ends_with(R"(Alarm {"tag": 7} at 1970-01-01T00:01:03.000000000Z, every 1min)"));
  CHECK_FALSE(timer.right);
  const StateDiff::Entry calls = last_difference("5", "6", "purse/1");
  CHECK(calls.path == "purse/1 open calls");
  CHECK_FALSE(calls.left);
  CHECK(calls.right.value().text == "1 awaiting its outcome");
}

/// A test changes the static members to make replicas diverge, while their fields stay equal.
struct Fickle {
  static constexpr auto name = "fickle";
  using Accepts = lockstep::Accepts<Alarm>;

  static inline std::uint32_t capacity = 0;
  static inline std::int64_t reply = 0;

  Vector<std::uint64_t> numbers;

  void on(const Alarm&, Context& cx) {
    numbers.reserve(capacity);
    cx.reply<Count>(reply);
  }
};

TEST_CASE("replicas with equal fields differ if their memory layout or their replies differ") {
  const Application& program = application<Fickle>();
  MemoryJournal journal(Genesis({.shards = 1}, program.digest()), program.schema_id(), 0);
  MessageBuilder builder(256);
  journal.add({ref<Fickle>(1).address(), message_id<Alarm>}, builder.encode<Alarm>(0U), 0);
  journal.seal(0);
  MemoryDisk disk;
  const auto differences = [&](const char* path, std::uint32_t capacity, std::int64_t reply) {
    Fickle::capacity = capacity;
    Fickle::reply = reply;
    REQUIRE(write_data_directory(disk, path, program, journal, {2}));
    const StatePair pair = must(open_replicas({disk}, "a", path, ""));
    const StateDiff diff = must(diff_states(*pair.left, *pair.right, ""));
    CHECK((diff.verdict == StateDiff::Verdict::equal) == diff.entries.empty());
    return join(diff.entries, ", ", &StateDiff::Entry::path);
  };
  CHECK(differences("a", 4, 0) == "");
  CHECK(differences("b", 400, 0) == "fickle/1 image hash (message counters or memory layout)");
  CHECK(differences("c", 4, 1) == "effects hash (past replies and messages)");
}

struct Shelf {
  struct Item {
    std::uint64_t id;
    std::uint64_t group;
    String label;
  };
  static constexpr auto name = "shelf";
  using Accepts = lockstep::Accepts<Alarm>;

  Vector<std::uint64_t> numbers;
  Table<&Item::id> plain;
  Table<&Item::id, Index<"group", &Item::group>> indexed;

  void on(const Alarm& m, Context&) {
    for (std::uint64_t id = 0; id < m.tag(); ++id) {
      numbers.push_back(id);
      plain.insert({id, id % 7, String(std::string(40, 'x'))});
      indexed.insert({id, id % 7, String(std::string(40, 'x'))});
    }
  }
};

TEST_CASE("the bytes of an actor are those of its fields, its headers and its freed blocks") {
  const Application& program = application<Shelf>();
  MemoryJournal journal(Genesis({.shards = 1}, program.digest()), program.schema_id(), 0);
  MessageBuilder builder(256);
  journal.add({ref<Shelf>(1).address(), message_id<Alarm>}, builder.encode<Alarm>(500U), 0);
  journal.seal(0);
  MemoryDisk disk;
  REQUIRE(write_data_directory(disk, "a", program, journal, {2}));
  const auto show = [&](const char* path, const Application* with) {
    return must(show_state(*must(state_in({disk, with}, "a", "end")), path, {}, with));
  };
  const auto bytes_of = [](const StatePage& page, std::size_t i) { return page.entries.at(i).memory.value().bytes; };

  const StatePage actor = show("shelf/1", &program);
  const StatePage::Memory whole = actor.memory.value();
  const std::uint64_t header_bytes = Arena::initial_bytes(program.actors()[0].first_block_bytes()) - sizeof(Shelf);
  CHECK(whole.free_bytes.value() != 0);
  CHECK(whole.bytes == header_bytes + *whole.free_bytes + bytes_of(actor, 0) + bytes_of(actor, 1) + bytes_of(actor, 2));
  CHECK(bytes_of(actor, 2) > bytes_of(actor, 1));
  CHECK(actor.memory_note.empty());
  CHECK(bytes_of(show("", &program), 0) == whole.bytes);
  CHECK(show("shelf/1.indexed", &program).memory.value().bytes == bytes_of(actor, 2));
  CHECK(show("shelf/1.plain", nullptr).memory_note.empty());
  CHECK(show("shelf/1.indexed", nullptr).memory_note.contains("exclude its indexes"));
}

}  // namespace lockstep::state_diff_test
