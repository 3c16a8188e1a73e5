// SPDX-License-Identifier: Apache-2.0
#include "server/upgrade/offline_upgrade.hpp"

#include <doctest/doctest.h>

#include "journal/testing/memory_disk.hpp"
#include "journal/write/append_record.hpp"
#include "replay/testing/journal_directory.hpp"
#include "runtime/testing/purse.hpp"
#include "server/recovery/unfence.hpp"
#include "server/startup/release_switch.hpp"

namespace lockstep::offline_upgrade_test {

using namespace lockstep::testing;

struct Original {
  std::uint64_t balance = 0, debt = 0;
};
struct Swapped {
  std::uint64_t debt = 0, balance = 0;
};
struct Extended {
  std::uint64_t balance = 0, debt = 0, limit = 0;
};
struct Reduced {
  std::uint64_t balance = 0;
};

template <class Fields, std::uint64_t Fee = 1, std::uint64_t ArenaMib = 16, class List = Accepts<Do, Alarm>>
struct Account {
  static constexpr auto name = "account";
  static constexpr std::uint64_t arena_bytes = ArenaMib << 20U;
  using Accepts = List;

  Fields fields;

  void on(const Do& m, Context&)
    requires(List::template contains<Do>)
  {
    fields.balance += m.a() - Fee;
  }
  void on(const Alarm&, Query&) const
    requires(List::template contains<Alarm>)
  {}
  void on(const Pass&, Query&) const
    requires(List::template contains<Pass>)
  {}
};

/// A later release of the account actor, in which the message Pass replaces the message Do.
struct AccountWithoutDo {
  static constexpr auto name = "account";
  using Accepts = lockstep::Accepts<Pass, Alarm>;
  using Retires = lockstep::Retires<"lockstep.testing.Do">;

  Original fields;

  void on(const Pass& m, Context&) { fields.balance += m.a(); }
  void on(const Alarm&, Query&) const {}
};

/// Returns `program` with the encoded manifest that another version of lockstep would write.
Application with_execution_version(const Application& program, std::uint32_t version) {
  // The manifest is patched in place, so the release number makes room for a second digit.
  Application copy = program.as_release(version < 10 ? 1 : 10);
  const auto key =
      std::ranges::search(copy.schema(), std::as_bytes(std::span(std::string_view("execution version\t"))));
  REQUIRE(!key.empty());
  const std::string lines = std::to_string(version) + "\nrelease\t1\n";
  std::ranges::copy(std::as_bytes(std::span(lines)), const_cast<std::byte*>(&*key.end()));
  return copy;
}

/// The directory of a node that has acknowledged a balance of 300 and then shut down.
struct StoppedNode {
  const Application& original = application<Account<Original>>();
  const Application& swapped = application<Account<Swapped>>();
  const Address account = ref<Account<Original>>(1).address();
  MemoryDisk disk;
  std::string last_snapshot;
  NodeConfig config;

  explicit StoppedNode(std::uint32_t version = execution_version) {
    config.data = "data";
    const Application writer = with_execution_version(original, version);
    const std::uint64_t digest = xxh3_64(writer.schema());
    MemoryJournal journal(Genesis({.shards = 2}, digest), digest, 0);
    MessageBuilder builder(4096);
    for (int i = 0; i < 3; ++i) journal.add({account, message_id<Do>}, builder.encode<Do>(0U, 101U, 0U, ""), 1);
    journal.seal(1);
    REQUIRE(write_data_directory(disk, "data", writer, journal, {journal.size()}));
    last_snapshot = "data/" + snapshot_name(journal.size());
    REQUIRE(disk.sync_directory("data"));
  }

  /// Recovers the directory as a node does. Returns the balance, or 0 if the directory needs another release.
  std::uint64_t balance(MemoryDisk& on, const Application& program) const {
    auto journal = recover(on, {.directory = "data"}).value();
    ReleaseHandover handover;
    ReleaseSwitch releases(on, config, program, handover);
    const auto start = releases.choose_start(StateUse::load, /*saved_index=*/0);
    if (handover.needed_release != 0) return 0;
    REQUIRE(releases.record_start(start.value(), journal.hard_state));
    const auto directory = DataDirectory::open(on, "data").value();
    const auto replayer =
        Replayer::open(directory, program, UINT64_MAX, {.stop_at_mismatch = true, .loads_all_actors = true}).value();
    REQUIRE(replayer->run_to(directory.last()));
    return replayer->state(account).value().value()["fields"]["balance"].as<std::uint64_t>();
  }
};

TEST_CASE_FIXTURE(StoppedNode, "common changes keep the balance through an upgrade") {
  for (const Application* changed : {&swapped, &application<AccountWithoutDo>(), &application<Account<Extended>>(),
                                     &application<Account<Original, 0>>(), &application<Account<Original, 1, 32>>(),
                                     &application<Account<Original, 1, 16, Accepts<Alarm, Do>>>(),
                                     &application<Account<Original, 1, 16, Accepts<Do, Alarm, Pass>>>()}) {
    MemoryDisk copy = disk.copy();
    CHECK(upgrade_offline(copy, config, *changed, {}).value().activation.to.release == 2);
    CHECK(balance(copy, *changed) == 300);
    CHECK_FALSE(upgrade_offline(copy, config, *changed, {}).value().is_needed);
  }
}

TEST_CASE("data of an earlier execution version needs an upgrade, and data of a later one is rejected") {
  StoppedNode earlier(execution_version - 1);
  CHECK(earlier.balance(earlier.disk, earlier.original) == 0);
  const OfflineUpgrade upgrade = upgrade_offline(earlier.disk, earlier.config, earlier.original, {}).value();
  CHECK(upgrade.changes.at(0).starts_with("execution version changed"));
  CHECK(earlier.balance(earlier.disk, earlier.original) == 300);

  StoppedNode later(execution_version + 1);
  CHECK(later.balance(later.disk, later.original) == 0);
  CHECK(upgrade_offline(later.disk, later.config, later.original, {}).error().message.contains("newer version"));
}

TEST_CASE_FIXTURE(StoppedNode, "a dry run and a rejected upgrade write nothing") {
  const MemoryDisk before = disk.copy();
  CHECK(upgrade_offline(disk, config, swapped, {.dry_run = true}).value().is_needed);
  CHECK(upgrade_offline(disk, config, application<Account<Reduced>>(), {}).error().message.contains("debt"));
  REQUIRE(set_config("genesis.shards", "4", "", config));
  CHECK(upgrade_offline(disk, config, swapped, {}).error().message.contains("shards"));
  CHECK(disk.has_files_of(before));
}

TEST_CASE_FIXTURE(StoppedNode, "an upgrade rejects a corrupt shutdown state") {
  disk.flip_bit(last_snapshot, 8 * (disk_block_bytes + 100));
  CHECK(upgrade_offline(disk, config, swapped, {}).error().code == ErrorCode::corrupt);
  CHECK(balance(disk, original) == 300);
}

TEST_CASE_FIXTURE(StoppedNode, "`recover unfence` can replay a node whose new release has stored no manifest yet") {
  // In a live upgrade, the old release appends the record, with its own manifest.
  const Activation activation = upgrade_offline(disk, config, swapped, {.dry_run = true}).value().activation;
  Recovered journal = recover(disk, {.directory = "data"}).value();
  HardState state = journal.hard_state.value();
  state.activation_index = activation.position.index;
  REQUIRE(journal.hard_state.store(state));
  REQUIRE(append_record(disk, std::move(journal), {.kind = RecordKind::activate}, encode(activation), 0,
                        original.schema(), small_segment_for(original.schema()), 1));
  REQUIRE_FALSE(DataDirectory::open(disk, "data"));

  const auto unfenced = cluster::unfence(disk, "data", {.application = &original});
  REQUIRE_FALSE(unfenced);
  CHECK_MESSAGE(unfenced.error().message.contains("nothing to unfence"), unfenced.error().message);
}

TEST_CASE_FIXTURE(StoppedNode, "raising a limit also raises the limits that were derived from it") {
  REQUIRE(set_config("genesis.message_bytes", "4194304", "", config));
  const Limits raised = upgrade_offline(disk, config, original, {}).value().activation.to;
  CHECK(raised == Limits(Genesis({.shards = 2, .message_bytes = 4U << 20U}, 0)));
  CHECK(balance(disk, original) == 300);
}

TEST_CASE_FIXTURE(StoppedNode, "after a power cut at any write exactly one release serves, and the upgrade can finish" *
                                   doctest::test_suite("campaign")) {
  std::set<bool> outcomes;
  for (std::uint64_t write = 1;; ++write) {
    MemoryDisk failing = disk.copy();
    failing.fail_at(write, DiskFault::power_cut, EIO);
    if (upgrade_offline(failing, config, swapped, {})) break;
    for (std::uint64_t seed = 1; seed <= 3; ++seed) {
      INFO("write ", write, ", seed ", seed);
      MemoryDisk served = failing.after_power_cut(seed);
      const std::uint64_t of_original = balance(served, original);
      CHECK(of_original + balance(served, swapped) == 300);
      outcomes.insert(of_original == 0);
      MemoryDisk repeated = failing.after_power_cut(seed);
      CHECK(upgrade_offline(repeated, config, swapped, {}).value().activation.to.release == 2);
      CHECK(balance(repeated, swapped) == 300);
    }
  }
  CHECK(outcomes.size() == 2);
}

}  // namespace lockstep::offline_upgrade_test
