// SPDX-License-Identifier: Apache-2.0
#pragma once

/// A deterministic, single-threaded simulation of a cluster or a standalone node running any application. The network
/// and each node's disk and clock are simulated. ClusterOracle checks the safety invariants at every step.

#include <fmt/format.h>

#include <cstdint>
#include <functional>
#include <map>
#include <memory>
#include <optional>
#include <random>
#include <string>
#include <utility>
#include <vector>

#include "base/clock.hpp"
#include "cluster/consensus/raft_engine.hpp"
#include "cluster/consensus/testing/engine_mutants.hpp"
#include "runtime/testing/fake_network.hpp"
#include "server/startup/release_switch.hpp"
#include "server/upgrade/next_release.hpp"
#include "tests/simulator/cluster_oracle.hpp"
#include "tests/simulator/simulated_node.hpp"

namespace lockstep::testing {

/// Runs the next release's migration on the simulator's thread instead of in a child process.
class SimulatedRelease final : public NextRelease {
 public:
  using Migrate = std::function<Result<UpgradeMessage>(const MigrationTask&)>;

  /// `run` performs the migration. It can return ErrorCode::busy to simulate a migration that never finishes.
  explicit SimulatedRelease(Migrate run) : run_(std::move(run)) {}

  std::future<Result<UpgradeMessage>> start(Job job) override {
    promise_ = {};
    if (auto result = job(); result || result.error().code != ErrorCode::busy) promise_.set_value(std::move(result));
    return promise_.get_future();
  }
  Result<UpgradeMessage> migrate(const MigrationTask& task) override { return run_(task); }

 private:
  Migrate run_;
  std::promise<Result<UpgradeMessage>> promise_;
};

/// A simulated per-node clock. Wall time can drift and jump in either direction. Steady time drifts but stays
/// monotonic. Not thread-safe.
class MemberClock final : public Clock {
 public:
  explicit MemberClock(ManualClock& true_time) : true_time_(true_time), since_ns_(true_time.steady_ns()) {}

  std::int64_t real_ns() override { return true_time_.real_ns() + offset_ns_ + drifted_ns(); }
  std::int64_t steady_ns() override { return since_ns_ + passed_ns_ + gone_ns() + drifted_ns(); }
  std::int64_t boot_ns() override { return steady_ns() + suspended_ns_; }

  std::uint64_t boot_id() override { return boot_id_; }
  /// Without this call, each start of a node is like one after a reboot.
  void set_boot_id(std::uint64_t id) { boot_id_ = id; }

  /// Sets the drift rate in parts per million, up to 500,000 in magnitude.
  void drift(std::int64_t ppm) {
    offset_ns_ += drifted_ns();
    passed_ns_ += gone_ns() + drifted_ns();
    from_ns_ = true_time_.steady_ns() - since_ns_;
    ppm_ = ppm;
  }
  /// Returns how far this wall clock is ahead of the simulation's reference clock.
  [[nodiscard]] std::int64_t off_ns() { return offset_ns_ + drifted_ns(); }
  /// Shifts the wall clock by `by_ns`.
  void step(std::int64_t by_ns) { offset_ns_ += by_ns; }
  /// Advances the wall and boot clocks but not the steady clock, as a suspend does.
  void suspend(std::int64_t for_ns) { offset_ns_ += for_ns, suspended_ns_ += for_ns; }

 private:
  /// Returns the time elapsed on the simulation's reference clock since the last drift() call.
  [[nodiscard]] std::int64_t gone_ns() { return true_time_.steady_ns() - since_ns_ - from_ns_; }
  [[nodiscard]] std::int64_t drifted_ns() { return gone_ns() / 1000 * ppm_ / 1000; }

  ManualClock& true_time_;
  std::int64_t since_ns_;
  std::int64_t from_ns_ = 0;
  std::int64_t passed_ns_ = 0;
  std::int64_t offset_ns_ = 0;
  std::int64_t suspended_ns_ = 0;
  std::int64_t ppm_ = 0;
  std::uint64_t boot_id_ = 0;
};

/// Bugs injected into every member's Raft implementation. None by default.
struct EngineFaults {
  consensus::testing::WrapEngine wrap = {};
  consensus::RaftRules rules = {};
};

struct StandaloneOptions {
  std::uint32_t executors = 1;
  std::uint64_t snapshot_every_bytes = 0;
  Durability durability = Durability::fsync;
  detail::CodecFactory resp = nullptr;
};

class SimulatedMembers {
 public:
  /// Starts a cluster. Members take a snapshot every `snapshot_every_bytes` of journal. 0 disables snapshots.
  SimulatedMembers(const Application& application, std::uint32_t size, std::uint64_t seed, EngineFaults faults = {},
                   std::uint64_t snapshot_every_bytes = 0, const detail::CodecFactory& resp = nullptr,
                   Durability durability = Durability::fsync);

  /// Starts the members of a cluster that was created with none, so that its hooks apply from the first start. A `size`
  /// of 0 selects a standalone node.
  void found(std::uint32_t size, std::uint64_t seed);

  /// Simulates a standalone node as member 0, which is down until start_standalone().
  SimulatedMembers(const Application& application, MemoryDisk disk, std::uint64_t seed = 0);
  /// Starts the standalone node. Check its rejection() for a startup error. The reference is valid until kill().
  SimulatedNode& start_standalone(const StandaloneOptions& options = {});
  /// Polls the standalone node until it is idle or has failed.
  void settle();

  /// Starts a new node with an empty disk, configured to join the cluster, and returns its index.
  std::uint32_t join();
  /// Restarts a member after retire(), with an empty disk and its old id, configured to join the cluster.
  void join_again(std::uint32_t member);
  /// Allows the member to stop without failing the test. Call before removing it from the cluster.
  void may_end(std::uint32_t member) { members_[member].is_leaving = true; }
  /// Stops the member and excludes it from further checks.
  void retire(std::uint32_t member);
  [[nodiscard]] bool is_retired(std::uint32_t member) const { return members_[member].is_retired; }
  /// Returns the member's original peer address, before any move().
  static std::string address(std::uint32_t member) { return fmt::format("10.0.0.{}:7100", member + 1); }
  /// Changes the address of a stopped member. Each member's configuration picks up the new address when that member
  /// next starts.
  void move(std::uint32_t member, std::string to) { members_[member].moved_to = std::move(to); }

  [[nodiscard]] std::uint32_t size() const { return static_cast<std::uint32_t>(members_.size()); }
  /// Returns true if the member started successfully and has not been killed.
  [[nodiscard]] bool is_up(std::uint32_t member) const;
  /// Returns true if the member's last start has failed. Call kill() before the next one.
  [[nodiscard]] bool is_rejected(std::uint32_t member) const {
    return members_[member].node != nullptr && !members_[member].node->rejection().empty();
  }
  /// One run of a member, from its start to its end.
  struct Process {
    std::uint32_t member = 0;
    std::uint64_t start = 0;
  };
  [[nodiscard]] Process process_of(std::uint32_t member) const { return {member, starts(member)}; }
  [[nodiscard]] bool is_running(const Process& process) const {
    return is_up(process.member) && starts(process.member) == process.start;
  }
  [[nodiscard]] SimulatedNode& at(std::uint32_t member) { return *members_[member].node; }
  [[nodiscard]] Durability durability() const { return durability_; }
  [[nodiscard]] ManualClock& clock() { return clock_; }
  [[nodiscard]] PeerFabric& fabric() { return fabric_; }

  /// Starts the member. Returns false if startup fails, which also fails the test unless `may_reject` is set.
  bool start(std::uint32_t member, bool may_reject = false);

  /// Makes start() do nothing for `for_ns`, as while a host is out of order.
  void keep_down(std::uint32_t member, std::int64_t for_ns) {
    members_[member].down_until_ns = clock_.steady_ns() + for_ns;
  }

  /// Speed at which a disk completes I/O.
  enum class Pace {
    normal,
    slow,       ///< About 1 ms per operation.
    very_slow,  ///< About 60 ms per operation.
    stopped,
  };
  void set_disk(std::uint32_t member, Pace pace);
  void stall_disk(std::uint32_t member, bool stalled) { set_disk(member, stalled ? Pace::stopped : Pace::normal); }
  /// Lets the disk complete `calls` operations and then stall.
  void complete_only(std::uint32_t member, std::uint64_t calls) { at(member).disk().complete_only(calls); }
  /// Fails the `nth` disk operation from now, which must stop the node. See has_failed().
  void fail_disk(std::uint32_t member, std::uint64_t nth, MemoryDisk::Fault fault);
  /// Returns true if the member has started after a crash, and executes nothing.
  [[nodiscard]] bool waits(std::uint32_t member) const { return is_up(member) && members_[member].waits; }
  [[nodiscard]] bool has_failed(std::uint32_t member) const { return members_[member].failed; }
  /// Returns true if the member has stopped because it executed batches that the cluster has really lost.
  [[nodiscard]] bool has_outlived_loss(std::uint32_t member) const { return members_[member].has_outlived_loss; }
  [[nodiscard]] bool may_fail(std::uint32_t member) const { return members_[member].may_fail; }

  /// Shifts the member's wall clock, and sets the drift rate of its wall and steady clocks.
  void set_clock(std::uint32_t member, std::int64_t by_ns, std::int64_t drift_ppm);

  /// Removes the member's clock offset and drift.
  void reset_clock(std::uint32_t member);

  /// Returns the highest batch timestamp that the simulation accepts as correct. The cluster must tolerate one wrong
  /// clock, so the limit is based on the member clock that was second furthest ahead, plus an allowance for drift.
  [[nodiscard]] std::int64_t latest_plausible_ns();

  /// Sets a hook that runs before each member starts or polls. Used to inject nondeterminism.
  void before_polls(std::function<void(std::uint32_t)> call) { before_poll_ = std::move(call); }

  /// Sets a hook that changes the configuration of a member whenever it starts.
  void before_starts(std::function<void(NodeConfig&)> call) { before_start_ = std::move(call); }

  /// Sets the model of each member's memory. Without one, memory is unlimited.
  void set_memory(std::function<MemoryUse(std::uint32_t)> read) { read_memory_ = std::move(read); }

  /// Makes another release of the application available to all members. A member starts with the newest release, unless
  /// its data requires a different one. A member without data starts with the release of the latest leader.
  void install_release(const Application& application) { releases_[application.release()] = &application; }
  void remove_release(std::uint32_t release) { releases_.erase(release); }
  [[nodiscard]] std::uint32_t release_of(std::uint32_t member) const { return members_[member].release; }
  /// Returns true if the member has no data and runs another release than the leader, so that it needs a restart.
  [[nodiscard]] bool has_missed_upgrade(std::uint32_t member) const;
  [[nodiscard]] const Application& application_of(std::uint32_t member) const {
    return *releases_.at(release_of(member));
  }
  /// Sets a hook that runs before each state migration of an upgrade, including trial runs. If the hook returns an
  /// error, the migration fails with that error, or hangs if the error is `busy`.
  using MigrationHook = std::function<Result<void>(std::uint32_t member, const MigrationTask&)>;
  void before_migrations(MigrationHook call) { before_migration_ = std::move(call); }
  /// Turns the check of invariant::whole_migration on or off. A nondeterministic hook would fail it.
  void check_migrations(bool checks) { checks_migrations_ = checks; }

  enum class Crash {
    power_cut,       ///< Each unsynced 512-byte sector may be lost.
    silent_cut,      ///< Like power_cut, but peers see no connection reset.
    process_crash,   ///< All written data survives.
    volume_failure,  ///< Like power_cut, but the host keeps running.
  };
  /// Crashes the member. `seed` selects the unsynced sectors that survive a power cut, and defaults to a random value.
  void kill(std::uint32_t member, Crash how = Crash::power_cut, std::optional<std::uint64_t> seed = {});

  // For the handlers of a simulated application. A handler that has ended its process returns as usual. The rest of
  // that poll has no effect, and the member is down afterwards.

  /// Returns the member whose handler is running, or nullopt if its process has ended.
  [[nodiscard]] std::optional<std::uint32_t> running_member() const;
  /// Returns true if that handler runs in the startup replay.
  [[nodiscard]] bool is_replaying() const { return members_[*running_].is_opening; }
  /// Records a crash of the running handler as the signal handler does, and then calls end_process().
  void crash_in_handler(Crash how);
  void end_process(Crash how);
  /// Returns true if a handler has ended the standalone node during start_standalone(). Call kill() then.
  [[nodiscard]] bool has_ended(std::uint32_t member) const { return members_[member].ended.has_value(); }
  /// Keeps the handler's thread busy for `for_ns`, while all other threads of the cluster run. Calls `act` before each
  /// step. Does nothing during a replay or another stall.
  void stall_in_handler(std::int64_t for_ns, const std::function<void()>& act);
  /// Sets a hook that runs before end_process() ends a member, so that clients can read its last replies.
  void before_ends(std::function<void(std::uint32_t)> call) { before_end_ = std::move(call); }
  /// Changes a setting from the member's next start on, so that the member forgets its crashes.
  void raise_handler_timeout(std::uint32_t member) { ++members_[member].extra_timeout_ms; }

  /// Returns true if the node is waiting to be restarted with reopen(), for example after an upgrade.
  [[nodiscard]] bool wants_reopening(std::uint32_t member) const;
  void reopen(std::uint32_t member);

  /// Starts or continues a clean shutdown, as after SIGTERM. Returns true once the member is ready for stop().
  [[nodiscard]] bool poll_shutdown(std::uint32_t member) { return at(member).node().poll_shutdown(); }
  void stop(std::uint32_t member);
  /// Returns how often the member has been started.
  [[nodiscard]] std::uint64_t starts(std::uint32_t member) const { return members_[member].starts; }
  /// Replaces the disk of a stopped member.
  void replace_disk(std::uint32_t member, MemoryDisk disk);
  [[nodiscard]] const MemoryDisk& disk_of(std::uint32_t member) const { return members_[member].disk; }

  /// Blocks all traffic between the member and its peers until fabric().heal() is called.
  void isolate(std::uint32_t member);
  /// Suspends the member for `for_ns`, like a descheduled process.
  void pause(std::uint32_t member, std::int64_t for_ns);

  /// Suspends only the member's executors for `for_ns`.
  void pause_executors(std::uint32_t member, std::int64_t for_ns) {
    members_[member].executors_paused_until_ns = clock_.steady_ns() + for_ns;
  }

  /// Suspends the member's client I/O threads, except the first one, for `for_ns`.
  void pause_perimeters(std::uint32_t member, std::int64_t for_ns) {
    members_[member].perimeters_paused_until_ns = clock_.steady_ns() + for_ns;
  }

  /// What the threads of the members do while they have no work.
  enum class Idling { poll, spin, sleep };
  void set_idling(Idling idling) { idling_ = idling; }

  /// Polls each member up to twice and advances time by 20 to 220 microseconds.
  void step();
  /// Steps until `holds` is true. Returns false on timeout or invariant violation.
  bool wait(const std::function<bool()>& holds, std::int64_t at_most_ns = 20'000'000'000);

  /// Returns the Raft status of a running member.
  [[nodiscard]] std::optional<consensus::Status> status(std::uint32_t member) const;
  /// Returns the leader that accepts requests. If several members claim that, returns the one with the highest term.
  [[nodiscard]] std::optional<std::uint32_t> leader() const;
  /// Returns true if there is a leader and all members have applied the whole log.
  [[nodiscard]] bool all_caught_up() const;

  /// Returns true if all members other than `member` are running and have stored every committed entry.
  [[nodiscard]] bool others_have_all(std::uint32_t member) const;
  /// Returns true if the cluster must keep all acknowledged writes even if `member` loses its unsynced ones now. With
  /// Durability::write, that requires that no other member still lacks what it has lost.
  [[nodiscard]] bool tolerates_power_cut(std::uint32_t member) const;
  /// Formats the violation, member statuses and fault trace for a failure report.
  [[nodiscard]] std::string describe() const;

  /// Describes the first violation, or returns an empty string.
  [[nodiscard]] const std::string& violation() const { return oracle_.violation(); }
  [[nodiscard]] ClusterOracle& oracle() { return oracle_; }
  [[nodiscard]] const ClusterOracle& oracle() const { return oracle_; }
  /// Checks that all journals match and would pass startup validation.
  void compare();
  void report_violation(std::string text) { oracle_.report_violation(invariant::same_journal, std::move(text)); }

  /// Adds a line to the trace shown on failure.
  template <class... Args>
  void trace(fmt::format_string<Args...> format, Args&&... args) {
    trace_.push_back(fmt::format("  {:5} ms: {}\n", clock_.steady_ns() / 1'000'000,
                                 fmt::format(format, std::forward<Args>(args)...)));
  }

 private:
  struct Member {
    MemoryDisk disk;                               ///< Disk contents while the member is down.
    std::unique_ptr<MemberClock> clock = nullptr;  // Must outlive the node.
    std::unique_ptr<SimulatedNode> node = nullptr;
    std::int64_t down_until_ns = 0;
    std::int64_t paused_until_ns = 0;
    std::int64_t executors_paused_until_ns = 0;
    std::int64_t perimeters_paused_until_ns = 0;
    std::int64_t next_completion_ns = 0;  ///< When a very slow disk next completes its operations.
    std::uint64_t starts = 0;
    std::uint64_t power_cuts = 0;
    /// The cluster's commit index when this member last lost data.
    consensus::Index committed_at_loss = 0;
    consensus::Index stored_at_volume_failure = 0;  ///< A committed batch that the member had acknowledged.
    bool was_intact = true;                         ///< The value of is_intact() while the member is down.
    std::int64_t clock_off_ns = 0;
    std::int64_t max_clock_off_ns = 0;
    std::optional<std::string> moved_to = {};
    Pace pace = Pace::normal;
    std::uint32_t release = 0;
    bool waits = false;        ///< The process has started after a crash, and executes nothing.
    bool lacks_state = false;  ///< It is not halted either, so it has not replayed.
    bool joins = false;
    bool scans_whole_journal = false;  ///< For the next start, after a reopening or a change to the disk.
    bool is_leaving = false;
    bool is_retired = false;
    bool may_fail = false;
    bool has_outlived_loss = false;
    bool failed = false;
    bool is_watched = false;
    std::uint64_t hash_log_read_bytes = 0;
    std::uint32_t extra_timeout_ms = 0;
    MemoryFaults memory_faults = {};  ///< For the next start, which is a reopening in the same process.
    MemoryDisk* live_disk = nullptr;
    bool is_opening = false;
    std::optional<std::size_t> stalled_runner = {};
    std::optional<Crash> ended = {};  ///< Set by end_process(), which has saved `disk`, until the node is destroyed.
  };

  void open(std::uint32_t member, const detail::CodecFactory& resp, NodeConfig config, FakeNetwork* host);
  [[nodiscard]] bool is_intact(std::uint32_t member) const;
  void note_loss(std::uint32_t member);
  void poll_once(std::uint32_t member);
  void poll_runner(std::uint32_t member, std::size_t index);
  void check_known_loss(std::uint32_t member);
  void save_disk(std::uint32_t member, Crash how, std::optional<std::uint64_t> seed);
  Result<void> switch_release(std::uint32_t member);
  Result<UpgradeMessage> migrate(std::uint32_t member, const MigrationTask& task);

  /// Passes the member's newly recorded state hashes to ClusterOracle, which compares them across members.
  void read_roots(std::uint32_t member);

  /// Creates a Raft engine with the given seed and any injected bugs. ClusterOracle checks its output.
  Result<std::unique_ptr<consensus::Engine>> make_engine(consensus::RaftOptions options, std::uint32_t seed);

  std::map<std::uint32_t, const Application*> releases_;
  std::uint32_t leading_release_ = 0;
  ReleaseHandover handover_;  // State that an upgrade passes to the next open().
  MigrationHook before_migration_;
  std::function<MemoryUse(std::uint32_t)> read_memory_;
  std::mt19937_64 random_;
  ManualClock clock_;
  PeerFabric fabric_;
  EngineFaults faults_;
  std::uint64_t snapshot_every_bytes_;
  detail::CodecFactory resp_ = nullptr;
  Durability durability_;
  ClusterOracle oracle_;
  std::vector<Member> members_;
  std::vector<std::string> trace_;
  std::function<void(NodeConfig&)> before_start_;
  std::function<void(std::uint32_t)> before_poll_;
  std::function<void(std::uint32_t)> before_end_;
  std::optional<std::uint32_t> running_;  // The member that is being opened, polled or stopped.
  std::size_t running_runner_ = 0;
  std::uint64_t total_starts_ = 0;
  bool checks_migrations_ = true;
  bool may_stall_ = false;
  bool is_standalone_ = false;
  Idling idling_ = Idling::poll;
};

}  // namespace lockstep::testing
