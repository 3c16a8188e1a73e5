// SPDX-License-Identifier: Apache-2.0
// Runs backup agents beside a cluster. Once the faults stop, the backup must reach the cluster's end and restore to the
// same hashes, or the agent must have stopped with an error that names the real cause.
#include <doctest/doctest.h>

#include <algorithm>
#include <filesystem>
#include <fstream>
#include <iterator>

#include "backup/restore.hpp"
#include "bank.hpp"
#include "base/temporary_directory.hpp"
#include "base/testing/results.hpp"
#include "journal/format/directory.hpp"
#include "replay/core/replayer.hpp"
#include "tests/simulation/cluster_checks.hpp"
#include "tests/simulator/fault_injector.hpp"
#include "tests/simulator/simulated_backup.hpp"

namespace lockstep::backup_simulation_test {

using namespace lockstep::testing;
using Kind = BackupObject::Kind;
using Link = SimulatedBackup::Link;

constexpr std::int64_t second_ns = 1'000'000'000;
constexpr std::int64_t year_ns = 365 * 86'400 * second_ns;
/// A minute of the agents, in the cluster's time.
constexpr std::int64_t agent_minute_ns = 60 * second_ns / SimulatedBackup::speed;

struct Setup {
  std::size_t agents = 1;
  std::int64_t keep_ns = 0;
  std::uint64_t snapshot_every_bytes = 300'000;
  bool keeps_batches = true;
};

struct BackupStats {
  std::uint64_t restored = 0;
  std::uint64_t stopped = 0;  ///< Runs that ended with the error of a rollback.
  std::uint64_t gaps = 0;
  std::uint64_t lost_objects = 0;
  std::uint64_t expired_objects = 0;
  std::uint64_t rollbacks = 0;
  std::uint64_t denials = 0;
};

/// Three members under load, their backup, and the oracle.
class BackedUpCluster {
 public:
  BackedUpCluster(std::uint64_t seed, const Setup& setup, BackupStats& stats)
      : members(program, 3, seed, {}, setup.snapshot_every_bytes),
        backup(members, seed, setup.agents,
               {.keep_days = static_cast<double>(setup.keep_ns) / 86'400e9, .merged_logs = 12}, scratch_),
        seed_(seed),
        keep_ns_(setup.keep_ns),
        stats_(stats) {
    members.before_starts([setup](NodeConfig& config) {
      config.snapshot_history_bytes = 0;
      if (!setup.keeps_batches) config.backup_kept_bytes = 0;
    });
    backup.after_removals([this](const BackupObject& removed) { check_removal(removed); });
    restart_members();
  }
  ~BackedUpCluster() {
    for (std::size_t i = 0; i != backup.size(); ++i) backup.kill(i);
    std::filesystem::remove_all(scratch_);
  }

  void step(bool has_load = true) {
    reopen_pending(members, *clients);
    if (has_load)
      clients->act();
    else
      clients->finish();
    backup.step();
    members.step();
    committed_at_ns_.resize(members.oracle().committed_index() + 1, members.clock().steady_ns());
    for (std::size_t i = 0; i != backup.size(); ++i)
      if (backup.agent(i) != nullptr && backup.agent(i)->outcome()) note_end(i);
  }
  bool run_until(const std::function<bool()>& holds, std::int64_t at_most_ns = 10 * agent_minute_ns,
                 bool has_load = true) {
    const std::int64_t until_ns = members.clock().steady_ns() + at_most_ns;
    for (std::uint64_t steps = 0; members.clock().steady_ns() < until_ns && members.violation().empty(); ++steps) {
      if (steps % 100 == 0 && holds()) return true;
      step(has_load);
    }
    return false;
  }
  void run_for(std::int64_t duration_ns) {
    run_until([] { return false; }, duration_ns);
  }
  void start_agents() {
    for (std::size_t i = 0; i != backup.size(); ++i)
      if (backup.agent(i) == nullptr) backup.start(i);
  }

  /// Kills all members, calls `between`, and starts them with new clients.
  void restart_members(const std::function<void()>& between = [] {}) {
    for (std::uint32_t i = 0; i != members.size(); ++i)
      if (members.is_up(i)) members.kill(i, SimulatedMembers::Crash::process_crash);
    between();
    for (std::uint32_t i = 0; i != members.size(); ++i) members.start(i);
    clients.emplace(members, 3, ++seed_);
  }
  [[nodiscard]] std::vector<MemoryDisk> copy_disks() {
    std::vector<MemoryDisk> disks;
    for (std::uint32_t i = 0; i != members.size(); ++i)
      disks.push_back(members.is_up(i) ? members.at(i).disk().copy() : members.disk_of(i).copy());
    return disks;
  }
  /// Starts another history from these disks.
  void replace_disks(std::vector<MemoryDisk> disks) {
    restart_members([&] {
      for (std::uint32_t i = 0; i != members.size(); ++i) members.replace_disk(i, std::move(disks[i]));
      if (members.violation().empty()) members.oracle() = ClusterOracle();
    });
    is_rolled_back = true;
  }
  void move_cluster_clock(std::int64_t by_ns) {
    restart_members([&] {
      for (std::uint32_t i = 0; i != members.size(); ++i) members.set_clock(i, by_ns, 0);
    });
  }

  [[nodiscard]] Backup listing() { return must(Backup::open(backup.store(), scratch_ + "/objects")); }
  [[nodiscard]] std::vector<BackupObject> objects(Kind kind) {
    std::vector<BackupObject> found = listing().objects();
    std::erase_if(found, [&](const BackupObject& each) { return each.kind != kind; });
    return found;
  }

  /// Call after the faults have stopped.
  void check_outcome() {
    last_error_.reset();
    start_agents();
    const std::uint64_t replied = clients->replied();
    if (!run_until([&] { return clients->replied() > replied + 50; }, 20 * second_ns))
      return violate(invariant::convergence, "the cluster does not serve");
    if (!run_until([&] { return last_error_ || is_complete(); }, 15 * agent_minute_ns, /*has_load=*/false))
      return violate(invariant::backup_completes, "it restores " + listing().ranges_text());
    // A cluster that was rolled back may have just reached the backup's last batch.
    if (is_rolled_back) run_until([&] { return last_error_.has_value(); }, agent_minute_ns / 6, /*has_load=*/false);
    Backup stored = listing();
    if (last_error_ && !last_error_->message.contains("rolled back"))
      return violate(invariant::backup_completes, last_error_->message);
    std::optional<Checkpoint> end;
    for (const Backup::Range& range : stored.ranges()) {
      const auto hashes = replay(stored, range);
      if (!hashes) return violate(invariant::backup_restores, hashes.error().message);
      end = *hashes;
    }
    stats_.gaps += static_cast<std::uint64_t>(std::ranges::count(stored.holes(), Kind::gap, &Backup::Hole::kind));
    stats_.stopped += last_error_ ? 1U : 0U;
    if (last_error_) return;
    check_executable(stored);
    MemoryDisk disk = members.at(*members.leader()).disk().copy();
    const auto original = hashes_after(disk, "/node", end->batch, end->batch);
    if (!original || *original != *end)
      violate(invariant::backup_restores, original ? "the cluster has other hashes" : original.error().message);
    stats_.restored += 1;
  }

  /// Restores the end of the backup, and returns the directory as a member's disk.
  MemoryDisk restore(ClusterId& cluster_id) {
    REQUIRE(listing().extract({}, scratch_ + "/end"));
    PosixDisk host;
    const auto directory = must(DataDirectory::open(host, scratch_ + "/end"));
    const std::string restored = scratch_ + "/restored";
    std::filesystem::create_directory(restored);
    cluster_id =
        *must(restore_release(directory, program, must(RestorePlan::make(directory, "", {})), {restored, scratch_, {}}))
             .cluster_id;
    return node_disk_from(restored);
  }

 private:
  const std::string scratch_ = must(make_temporary_directory("lockstep-test"));

 public:
  const Application& program = application<bank::Branch>();
  SimulatedMembers members;
  SimulatedBackup backup;
  std::optional<TestClients> clients;
  // The faults that may stop an agent.
  bool is_rolled_back = false;
  bool has_store_failed = false;
  bool was_token_wrong = false;
  bool has_lost_objects = false;

 private:
  void violate(std::string_view invariant, std::string text) {
    members.oracle().report_violation(invariant, std::move(text));
  }

  void note_end(std::size_t agent) {
    const Result<void> outcome = *backup.agent(agent)->outcome();
    backup.kill(agent);
    if (outcome) return;
    const std::string& text = outcome.error().message;
    members.trace("agent {} has stopped: {}", agent, text);
    last_error_ = outcome.error();
    stats_.denials += text.contains("rejected the token") ? 1U : 0U;
    const bool is_true = (is_rolled_back && text.contains("rolled back")) ||
                         (has_store_failed && text.contains("the store is unreachable")) ||
                         (was_token_wrong && text.contains("rejected the token"));
    if (!is_true) violate(invariant::backup_names_cause, text);
  }

  void check_executable(Backup& stored) {
    const std::string path = scratch_ + "/executable";
    std::filesystem::remove(path);
    const auto found = std::ranges::find_if(stored.attachments(), is_intact_executable);
    if (!stored.copy_out(BackupObject(*found), path).value_or(false))
      return violate(invariant::backup_restores, "its executable cannot be read");

    std::ifstream file(path);
    if (std::string(std::istreambuf_iterator<char>(file), {}) != SimulatedBackup::executable())
      violate(invariant::backup_restores, "its executable differs from that of the members");
  }
  static bool is_intact_executable(const BackupObject& each) { return each.is_intact(Kind::executable); }

  /// An object may go if it has expired by the true time, or if other logs have its batches.
  void check_removal(const BackupObject& removed) {
    if (removed.kind == Kind::executable) return violate(invariant::backup_keeps, "the running executable was removed");
    const auto logs = listing().logs_after(removed.first_batch - 1);
    if (removed.kind == Kind::gap ||
        (removed.kind == Kind::log && !logs.empty() && logs.back().last.batch >= removed.last.batch))
      return;
    // The oracle cannot judge once it has removed an object itself, or has lost the times of the old history.
    if (has_lost_objects || is_rolled_back) return;
    stats_.expired_objects += 1;
    const std::int64_t age_ns = members.clock().steady_ns() - committed_at_ns_.at(removed.last.batch);
    if (keep_ns_ == 0 || age_ns < keep_ns_ / 10 * 9)
      violate(invariant::backup_keeps, fmt::format("{} was removed after {} ns", removed.name(), age_ns));
  }

  /// Returns true if the backup can restore the cluster's last batch, has the executable, and lacks no log that the
  /// leader still has.
  bool is_complete() {
    if (!members.all_caught_up()) return false;
    const Backup stored = listing();
    const std::uint32_t leader = *members.leader();
    const auto offer =
        BackupOffer::decode(members.at(leader).node().backup_source()->answer("/backup", {}).value_or(""));
    const auto can_be_filled = [&](const Backup::Hole& hole) {
      return hole.kind == Kind::log && hole.after.batch + 1 >= offer->first_batch;
    };
    const std::vector<Backup::Range> ranges = stored.ranges();
    return offer && !ranges.empty() && ranges.back().last.batch == members.status(leader)->last_index &&
           std::ranges::none_of(stored.holes(), can_be_filled) &&
           std::ranges::any_of(stored.attachments(), is_intact_executable);
  }

  /// Replays a range from its start, and compares each of its snapshots and recorded hashes.
  Result<Checkpoint> replay(Backup& stored, const Backup::Range& range) {
    const std::string data = scratch_ + "/data";
    std::filesystem::remove_all(data);
    LOCKSTEP_TRY(stored.extract({.to = {.batch = range.last.batch}, .exactly_from = range.first.batch}, data));
    PosixDisk disk;
    const Checkpoint end = LOCKSTEP_TRY(hashes_after(disk, data, range.first.batch, range.last.batch));
    BackupObject newest;
    for (const BackupObject& each : stored.objects())
      if (each.is_intact(Kind::snapshot) && each.last.batch <= range.last.batch) newest = each;
    if (newest.last.batch <= range.first.batch) return end;
    std::filesystem::remove_all(data);
    LOCKSTEP_TRY(stored.extract({.to = {.batch = range.last.batch}, .exactly_from = newest.last.batch}, data));
    if (LOCKSTEP_TRY(hashes_after(disk, data, newest.last.batch, range.last.batch)) == end) return end;
    return fail(ErrorCode::diverged, newest.name() + " differs from the logs before it");
  }

  Result<Checkpoint> hashes_after(Disk& disk, const std::string& data, std::uint64_t start, std::uint64_t batch) {
    const auto directory = LOCKSTEP_TRY(DataDirectory::open(disk, data));
    const auto replayer = LOCKSTEP_TRY(Replayer::open(directory, program, start, {.stop_at_mismatch = true}));
    LOCKSTEP_TRY(replayer->run_through(batch));
    return replayer->hashes();
  }

  std::uint64_t seed_;
  std::int64_t keep_ns_;
  BackupStats& stats_;
  std::vector<std::int64_t> committed_at_ns_;  // By batch.
  std::optional<Error> last_error_;
};

class BackupFaults {
 public:
  BackupFaults(BackedUpCluster& cluster, std::uint64_t seed, BackupStats& stats)
      : cluster_(cluster), random_(seed), stats_(stats) {}

  void inject() {
    SimulatedBackup& backup = cluster_.backup;
    SimulatedBackup::Conditions& conditions = backup.conditions();
    const std::size_t agent = below(backup.size());
    switch (below(12)) {
      case 0:
        for (Link& link : conditions.member_links) link = random_link();
        return;
      case 1:
        conditions.store_link = random_link();
        cluster_.has_store_failed = true;
        return;
      case 2:
        return backup.kill(agent);
      case 3:
        if (backup.agent(agent) != nullptr) backup.agent(agent)->stop();
        return;
      case 4:
        return lose_object();
      case 5:
        cluster_.was_token_wrong = true;
        for (int& token : conditions.member_tokens) token = static_cast<int>(below(3) != 0);
        conditions.agent_token = static_cast<int>(below(2));
        return;
      case 6:
        return move_clock();
      case 7:
        return roll_back();
      case 8:
      case 9:
        conditions.member_links = backup.faultless().member_links;
        conditions.store_link = {};
        std::ranges::fill(conditions.member_tokens, conditions.agent_token);
        [[fallthrough]];
      default:
        return cluster_.start_agents();
    }
  }

 private:
  std::uint64_t below(std::uint64_t bound) { return random_() % bound; }

  Link random_link() {
    switch (below(5)) {
      case 0:
        return {.latency_ns = static_cast<std::int64_t>(below(6 * second_ns))};
      case 1:
        return {.bytes_per_s = static_cast<std::int64_t>(3000 + below(100'000))};
      case 2:
        return {.break_percent = 40};
      case 3:
        return {.break_percent = 100};
      default:
        return {};
    }
  }

  void lose_object() {
    auto& files = cluster_.backup.files();
    if (files.empty() || !loses_objects_) return;
    const auto file = std::next(files.begin(), static_cast<std::ptrdiff_t>(below(files.size())));
    cluster_.members.trace("the store loses {}", file->first);
    if (below(3) == 0 && !file->second.content.empty())
      file->second.content.pop_back();
    else
      files.erase(file);
    cluster_.has_lost_objects = true;
    stats_.lost_objects += 1;
  }

  /// Only one clock is wrong in a run.
  void move_clock() {
    SimulatedBackup::Conditions& conditions = cluster_.backup.conditions();
    const std::int64_t off_ns = (static_cast<std::int64_t>(below(3)) - 1) * year_ns;
    if (wrong_clock_ == 0) conditions.agent_clock_off_ns = off_ns;
    if (wrong_clock_ == 1) conditions.store_clock_off_ns = off_ns;
    if (wrong_clock_ != 2 || has_moved_cluster_clock_) return;
    has_moved_cluster_clock_ = true;
    cluster_.members.trace("the clocks of all members jump by a year");
    cluster_.move_cluster_clock(year_ns);
  }

  void roll_back() {
    if (!rolls_back_) return;
    if (earlier_disks_.empty()) {
      earlier_disks_ = cluster_.copy_disks();
      return;
    }
    cluster_.members.trace("the cluster is rolled back");
    cluster_.replace_disks(std::move(earlier_disks_));
    rolls_back_ = false;
    stats_.rollbacks += 1;
  }

  BackedUpCluster& cluster_;
  std::mt19937_64 random_;
  BackupStats& stats_;
  const bool loses_objects_ = below(2) == 0;
  const std::uint64_t wrong_clock_ = below(4);
  // Two agents that have stored different ends cannot both notice a rollback to a point between those ends.
  bool rolls_back_ = cluster_.backup.size() == 1 && below(2) == 0;
  bool has_moved_cluster_clock_ = false;
  std::vector<MemoryDisk> earlier_disks_;
};

void run_seed(std::uint64_t seed, BackupStats& stats) {
  std::mt19937_64 random(~seed);
  const Setup setup{.agents = random() % 4 == 0 ? 2U : 1U,
                    .keep_ns = random() % 2 == 0 ? 0 : agent_minute_ns / 2,
                    .snapshot_every_bytes = random() % 2 == 0 ? 100'000U : 600'000U,
                    .keeps_batches = random() % 2 == 0};
  BackedUpCluster cluster(seed, setup, stats);
  FaultInjector cluster_faults(cluster.members, seed,
                               [&](std::uint32_t member) { cluster.clients->on_member_crash(member); });
  BackupFaults backup_faults(cluster, random(), stats);
  const std::uint64_t steps_per_cluster_fault = random() % 2 == 0 ? 2 : 10;
  if (random() % 3 != 0) cluster.start_agents();
  for (int step = 0; step != 12'000 && cluster.members.violation().empty(); ++step) {
    if (random() % steps_per_cluster_fault == 0) cluster_faults.step();
    if (random() % 300 == 0) backup_faults.inject();
    cluster.step();
  }
  if (cluster.members.violation().empty()) cluster_faults.stop();
  cluster.backup.conditions() = cluster.backup.faultless();
  cluster.run_for(agent_minute_ns / 4);  // An agent may be about to stop.
  cluster.check_outcome();
  CHECK_MESSAGE(cluster.members.violation().empty(),
                fmt::format("{}reproduce with: LOCKSTEP_SEED={} {} -tc='a backup survives*'",
                            cluster.members.describe(), seed, program_invocation_name));
}

TEST_CASE("a backup survives random faults, or stops and names their cause") {
  const Seeds seeds = chosen_seeds(3);
  BackupStats stats;
  for (const std::uint64_t seed : seeds) run_seed(seed, stats);
  MESSAGE(fmt::format(
      "{} seeds: {} restored, {} stopped by one of {} rollbacks, {} gaps, {} lost and {} expired objects, {} denials",
      seeds.size(), stats.restored, stats.stopped, stats.rollbacks, stats.gaps, stats.lost_objects,
      stats.expired_objects, stats.denials));
  if (seeds.size() < 20) return;
  CHECK(stats.restored > seeds.size() / 2);
  CHECK(stats.lost_objects > 0);
}

TEST_CASE("a backup notices a rollback after which the cluster ends at the backup's last batch") {
  BackupStats stats;
  run_seed(792, stats);
  run_seed(869, stats);
  CHECK(stats.stopped == 2);
}

struct Directed {
  explicit Directed(const Setup& setup = {}) : cluster(1, setup, stats) { cluster.start_agents(); }
  void check_outcome() {
    cluster.check_outcome();
    REQUIRE_MESSAGE(cluster.members.violation().empty(), cluster.members.describe());
  }
  BackupStats stats;
  BackedUpCluster cluster;
};

TEST_CASE("a backup fetches a lost log again") {
  Directed test({.snapshot_every_bytes = 0});
  REQUIRE(test.cluster.run_until([&] { return test.cluster.objects(Kind::log).size() > 5; }));
  test.cluster.backup.files().erase(test.cluster.objects(Kind::log)[2].name());
  test.cluster.has_lost_objects = true;
  REQUIRE(test.cluster.listing().holes().size() == 1);
  // A merged log would also close the hole, but a new process does not have the batches for it.
  test.cluster.backup.kill(0);
  test.check_outcome();
  CHECK(test.cluster.listing().holes().empty());
}

TEST_CASE("a backup can be replayed although a repair has removed the manifest from the members' first segment") {
  BackupStats stats;
  BackedUpCluster cluster(1, {.snapshot_every_bytes = 0}, stats);
  cluster.run_for(agent_minute_ns / 10);
  for (std::uint32_t member = 0; member != 3; ++member) {
    cluster.clients->kill(member, SimulatedMembers::Crash::process_crash);
    const std::uint64_t in_schema_block = sizeof(SegmentHeader) + sizeof(BlockHeader);
    MemoryDisk disk = cluster.members.disk_of(member).copy();
    disk.flip_bit("/node/" + segment_name(1), 8 * in_schema_block);
    cluster.members.replace_disk(member, std::move(disk));
    cluster.members.start(member);
    cluster.run_for(agent_minute_ns / 10);
  }
  cluster.check_outcome();
  REQUIRE_MESSAGE(cluster.members.violation().empty(), cluster.members.describe());
  CHECK(cluster.listing().ranges().at(0).first.batch == 0);
}

TEST_CASE("a backup keeps its history if the clocks of the members jump ahead") {
  Directed test({.keep_ns = year_ns / 12});
  REQUIRE(test.cluster.run_until([&] { return test.cluster.objects(Kind::snapshot).size() > 1; }));
  test.cluster.move_cluster_clock(year_ns);
  test.cluster.run_for(2 * agent_minute_ns);
  test.check_outcome();
  REQUIRE(test.cluster.listing().end().time_ns > test.cluster.members.clock().real_ns() + year_ns / 2);
  CHECK(test.cluster.listing().ranges().at(0).first.batch == 0);
}

TEST_CASE("a backup removes old objects although the members take no snapshots on their own") {
  Directed test({.keep_ns = agent_minute_ns / 2, .snapshot_every_bytes = 0});
  test.cluster.run_for(agent_minute_ns / 2);
  const std::uint64_t batch = test.cluster.members.oracle().committed_index();
  CHECK(test.cluster.run_until([&] {
    const std::vector<Backup::Range> ranges = test.cluster.listing().ranges();
    return !ranges.empty() && ranges.front().first.batch > batch;
  }));
  test.check_outcome();
}

TEST_CASE("a backup copies a snapshot although the members prune it during the copy") {
  Directed test({.snapshot_every_bytes = 30'000});
  for (Link& link : test.cluster.backup.conditions().member_links) link.latency_ns = 15 * second_ns;
  CHECK(test.cluster.run_until([&] { return !test.cluster.objects(Kind::snapshot).empty(); }));
}

TEST_CASE("a backup stops at once if it is asked to while it opens a slow store") {
  Directed test;
  test.cluster.backup.conditions().store_link.latency_ns = 3600 * second_ns;
  test.cluster.run_for(agent_minute_ns / 60);
  test.cluster.backup.agent(0)->stop();
  test.cluster.backup.step();
  CHECK(test.cluster.backup.agent(0)->outcome().value_or(fail(ErrorCode::busy, "")).has_value());
}

TEST_CASE("a backup waits for a new token, and stops if it gets none") {
  Directed test;
  test.cluster.run_for(agent_minute_ns / 2);
  test.cluster.was_token_wrong = true;
  test.cluster.backup.conditions().agent_token = 1;
  test.cluster.run_for(agent_minute_ns);
  REQUIRE(test.cluster.backup.agent(0) != nullptr);
  CHECK(test.cluster.run_until([&] { return test.stats.denials == 1; }, 11 * agent_minute_ns, /*has_load=*/false));
}

TEST_CASE("copies of a restored directory form a cluster, which an old member cannot join") {
  Directed test;
  BackedUpCluster& cluster = test.cluster;
  cluster.run_for(agent_minute_ns);
  test.check_outcome();
  cluster.backup.kill(0);
  const auto balance = balance_at(cluster.members, 0, 100);
  std::vector<MemoryDisk> old_disks = cluster.copy_disks();
  ClusterId cluster_id;
  const MemoryDisk restored = cluster.restore(cluster_id);
  cluster.members.before_starts([&](NodeConfig& config) {
    config.cluster_name = cluster_id.hex();
    config.cluster_bootstrap = false;
  });
  std::vector<MemoryDisk> copies;
  for (int i = 0; i != 3; ++i) copies.push_back(restored.copy());
  cluster.replace_disks(std::move(copies));
  REQUIRE_MESSAGE(cluster.members.wait([&] { return cluster.members.all_caught_up(); }), cluster.members.describe());
  CHECK(balance_at(cluster.members, 2, 100) == balance);
  const auto serves = [&] {
    const std::uint64_t replied = cluster.clients->replied();
    return cluster.run_until([&] { return cluster.clients->replied() > replied + 100; });
  };
  for (std::uint32_t member = 0; member != 3; ++member) {
    cluster.clients->kill(member);
    REQUIRE_MESSAGE(serves(), cluster.members.describe());
    cluster.members.start(member);
    REQUIRE_MESSAGE(serves(), cluster.members.describe());
  }

  SUBCASE("an old member") {
    cluster.members.kill(2);
    cluster.members.replace_disk(2, std::move(old_disks[2]));
    CHECK_FALSE(cluster.members.start(2, /*may_reject=*/true));
  }
  SUBCASE("two later copies elect no leader without the member that has the newer batches") {
    for (std::uint32_t member = 0; member != 3; ++member) cluster.members.kill(member);
    for (const std::uint32_t member : {0U, 1U}) {
      cluster.members.replace_disk(member, restored.copy());
      cluster.members.start(member);
    }
    CHECK_FALSE(cluster.members.wait([&] { return cluster.members.leader().has_value(); }, 3 * second_ns));
    CHECK_MESSAGE(cluster.members.violation().empty(), cluster.members.describe());
  }
}

}  // namespace lockstep::backup_simulation_test
