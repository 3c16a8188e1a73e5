// SPDX-License-Identifier: Apache-2.0
#pragma once

/// A deterministic, single-threaded cluster of complete nodes, each with its own MemoryDisk and clock, connected by a
/// PeerFabric. ClusterOracle checks every step, and injected faults are traced. Use only one instance at a time per
/// process.

#include <sys/mman.h>
#include <sys/stat.h>
#include <unistd.h>

#include <cerrno>
#include <functional>
#include <map>
#include <memory>
#include <optional>
#include <random>
#include <string>
#include <string_view>
#include <vector>

#include "consensus/testing/engine_mutants.hpp"
#include "journal/format/hash_log.hpp"
#include "journal/read/reader.hpp"
#include "journal/repair/inspect.hpp"
#include "lockstep/detail/assert.hpp"
#include "runtime/cluster/testing/peer_fabric.hpp"
#include "tests/simulation/cluster_oracle.hpp"
#include "tests/simulation/member_clock.hpp"
#include "tests/simulation/product_seams.hpp"
#include "tests/simulation/simulated_node.hpp"

namespace lockstep::testing {

/// Bugs injected into every member's engine. None by default.
struct EngineFaults {
  consensus::testing::WrapEngine wrap = {};
  consensus::RaftRules rules = {};
};

class SimulatedMembers {
 public:
  /// Members take a snapshot every `snapshot_every_bytes` of journal. 0 disables snapshots.
  SimulatedMembers(const Application& application, std::uint32_t size, std::uint64_t seed, EngineFaults faults = {},
                   std::uint64_t snapshot_every_bytes = 0)
      : application_(application),
        random_(seed),
        clock_(1'700'000'000'000'000'000),
        fabric_(clock_, seed),
        faults_(std::move(faults)),
        snapshot_every_bytes_(snapshot_every_bytes) {
    for (std::uint32_t i = 1; i <= size; ++i) members_.push_back({.disk = MemoryDisk(seed * 100 + i)});
    for (std::uint32_t i = 0; i < size; ++i) start(i);
  }

  /// Starts an empty node in join mode and returns its index.
  std::uint32_t join() {
    members_.push_back({.disk = MemoryDisk(random_()), .joins = true});
    start(size() - 1);
    return size() - 1;
  }
  /// Restarts a retired member in join mode with an empty disk and its old id.
  void join_again(std::uint32_t member) {
    members_[member] = {.disk = MemoryDisk(random_()), .joins = true};
    start(member);
  }
  /// Allows the member to stop without a violation, as it does when removed.
  void may_end(std::uint32_t member) { members_[member].may_fail = true; }
  /// Stops the member and excludes it from further checks.
  void retire(std::uint32_t member) {
    if (members_[member].node != nullptr) kill(member);
    members_[member].is_retired = true;
  }
  [[nodiscard]] bool is_retired(std::uint32_t member) const { return members_[member].is_retired; }
  /// Returns the member's peer address.
  static std::string address(std::uint32_t member) { return fmt::format("10.0.0.{}:7100", member + 1); }

  [[nodiscard]] std::uint32_t size() const { return static_cast<std::uint32_t>(members_.size()); }
  /// Returns true if the member started successfully and has not been killed.
  [[nodiscard]] bool is_up(std::uint32_t member) const {
    return members_[member].node != nullptr && members_[member].node->rejection().empty();
  }
  [[nodiscard]] SimulatedNode& at(std::uint32_t member) { return *members_[member].node; }
  [[nodiscard]] ManualClock& clock() { return clock_; }
  [[nodiscard]] PeerFabric& fabric() { return fabric_; }

  /// Returns false if startup fails, which is a violation unless `may_reject` is set.
  bool start(std::uint32_t member, bool may_reject = false) {
    Member& it = members_[member];
    it.clock = std::make_unique<MemberClock>(clock_);
    it.clock->step(it.clock_off_ns);
    it.hash_log_read_bytes = sizeof(HashLogHeader);
    it.may_fail = it.failed = false;
    NodeConfig config;
    config.executors = 1 + static_cast<std::uint32_t>(random_() % 3);
    config.cluster_node = member + 1;
    config.cluster_name = "simulated";
    config.cluster_key = key_file();
    config.cluster_bootstrap = !it.joins;
    config.cluster_join = it.joins;
    config.snapshot_every_bytes = snapshot_every_bytes_;
    for (std::uint32_t i = 1; i <= size(); ++i) config.cluster_members += fmt::format("{}={} ", i, address(i - 1));
    watch(member);
    if (before_poll_) before_poll_(member);
    it.node = std::make_unique<SimulatedNode>(application_, std::move(config), std::move(it.disk), *it.clock,
                                              fabric_.plug_in(member, address(member)));
    product_seams().engine = {};
    product_seams().options = {};
    const std::string& rejection = at(member).rejection();
    trace("node {} starts{}{}", member + 1, rejection.empty() ? "" : " and fails: ", rejection);
    if (!rejection.empty() && !may_reject)
      oracle_.report_violation(invariant::members_start, fmt::format("node {}: {}", member + 1, rejection));
    if (rejection.empty() && at(member).node().is_fenced()) oracle_.fenced(member + 1);
    return rejection.empty();
  }

  /// Speed at which a disk completes I/O.
  enum class Pace { normal, slow, stopped };
  void set_disk(std::uint32_t member, Pace pace) {
    if (!is_up(member)) return;
    members_[member].pace = pace;
    at(member).disk().complete_only(pace == Pace::normal ? UINT64_MAX : 0);
  }
  void stall_disk(std::uint32_t member, bool stalled) { set_disk(member, stalled ? Pace::stopped : Pace::normal); }
  /// Lets the disk complete `calls` operations and then stall.
  void complete_only(std::uint32_t member, std::uint64_t calls) { at(member).disk().complete_only(calls); }
  /// Fails the `nth` disk operation from now, which must stop the node. See has_failed().
  void fail_disk(std::uint32_t member, std::uint64_t nth, MemoryDisk::Fault fault) {
    if (!is_up(member)) return;
    members_[member].may_fail = true;
    at(member).disk().fail_at(nth, fault, EIO);
  }
  [[nodiscard]] bool has_failed(std::uint32_t member) const { return members_[member].failed; }
  [[nodiscard]] bool may_fail(std::uint32_t member) const { return members_[member].may_fail; }

  /// Shifts the member's wall clock and sets the drift of both its clocks.
  void set_clock(std::uint32_t member, std::int64_t by_ns, std::int64_t drift_ppm) {
    Member& it = members_[member];
    it.clock_off_ns += by_ns;
    if (!is_up(member)) return;
    it.clock->step(by_ns);
    it.clock->drift(drift_ppm);
  }

  /// Removes the member's clock offset and drift.
  void reset_clock(std::uint32_t member) {
    if (is_up(member))
      members_[member].clock->drift(0), members_[member].clock->step(-members_[member].clock->off_ns());
    members_[member].clock_off_ns = 0;
  }

  /// Sets a hook that runs before each member starts or polls. Used to inject nondeterminism.
  void before_polls(std::function<void(std::uint32_t)> call) { before_poll_ = std::move(call); }

  enum class Crash {
    power_cut,     ///< Each unsynced 512-byte sector may be lost.
    silent_cut,    ///< Like power_cut, but peers see no connection reset.
    process_dies,  ///< All written data survives.
  };
  void kill(std::uint32_t member, Crash how = Crash::power_cut) {
    MemoryDisk& disk = at(member).disk();
    members_[member].disk = how == Crash::process_dies ? disk.copy() : disk.after_power_cut(random_());
    disk.hold_files("");
    stall_disk(member, false);  // The node's destructor waits for in-flight I/O.
    members_[member].node.reset();
    fabric_.unplug(member, how != Crash::silent_cut);
    trace("node {} crashes (crash kind {})", member + 1, static_cast<int>(how));
  }

  /// Returns true if the node has stopped and needs reopen().
  [[nodiscard]] bool wants_reopening(std::uint32_t member) const {
    return is_up(member) && members_[member].node->node().wants_reopening();
  }
  void reopen(std::uint32_t member) {
    kill(member, Crash::process_dies);
    start(member);
  }

  /// Replaces the disk of a stopped member.
  void replace_disk(std::uint32_t member, MemoryDisk disk) { members_[member].disk = std::move(disk); }
  [[nodiscard]] const MemoryDisk& disk_of(std::uint32_t member) const { return members_[member].disk; }

  /// Suspends the member for `for_ns`, like a descheduled process.
  void pause(std::uint32_t member, std::int64_t for_ns) {
    members_[member].paused_until_ns = clock_.steady_ns() + for_ns;
  }

  /// Polls each member up to twice and advances time by 20 to 220 microseconds.
  void step() {
    for (std::uint32_t i = 0; i < size(); ++i)
      if (is_up(i) && members_[i].pace == Pace::slow)
        at(i).disk().complete_only(random_() % 8 == 0 ? 1 + random_() % 3 : 0);
    for (std::uint32_t i = 0; i < size(); ++i)
      for (std::uint64_t iterations = random_() % 3;
           iterations > 0 && is_up(i) && !members_[i].failed && members_[i].paused_until_ns <= clock_.steady_ns();
           --iterations)
        poll_once(i);
    clock_.advance(static_cast<std::int64_t>(20'000 + random_() % 200'000));
  }
  /// Steps until `holds` is true. Returns false on timeout or invariant violation.
  template <class Condition>
  bool wait(Condition holds, std::int64_t at_most_ns = 20'000'000'000) {
    for (const std::int64_t until_ns = clock_.steady_ns() + at_most_ns; clock_.steady_ns() < until_ns; step())
      if (holds() || !violation().empty()) return violation().empty();
    return false;
  }

  /// Returns the Raft status of a running member.
  [[nodiscard]] std::optional<consensus::Status> status(std::uint32_t member) const {
    return members_[member].node->node().consensus_status();
  }
  /// Returns the leader that accepts requests. If there are several, picks the highest term.
  [[nodiscard]] std::optional<std::uint32_t> leader() const {
    std::optional<std::uint32_t> best;
    consensus::Term term = 0;
    for (std::uint32_t i = 0; i < size(); ++i) {
      if (!is_up(i)) continue;
      const auto status = members_[i].node->node().consensus_status();
      if (status && status->role == consensus::Role::leader && status->settled && status->term > term) {
        best = i;
        term = status->term;
      }
    }
    return best;
  }
  /// Returns true if there is a leader and all members have applied the whole log.
  [[nodiscard]] bool all_caught_up() const {
    if (!leader()) return false;
    std::optional<consensus::Index> last;
    for (std::uint32_t i = 0; i < size(); ++i) {
      if (is_retired(i)) continue;
      if (!is_up(i)) return false;
      const auto status = members_[i].node->node().consensus_status();
      if (!status || status->applied_index != status->last_index ||
          last.value_or(status->last_index) != status->last_index)
        return false;
      last = status->last_index;
    }
    return true;
  }

  /// Formats the violation, member statuses and fault trace for a failure report.
  [[nodiscard]] std::string describe() const {
    std::string text = fmt::format("{}: {}\n", oracle_.broken(), violation());
    for (std::uint32_t i = 0; i < size(); ++i) {
      const auto status = is_up(i) ? members_[i].node->node().consensus_status() : std::nullopt;
      if (!status) {
        text += fmt::format("node {}: down\n", i + 1);
        continue;
      }
      text += fmt::format("node {}: role {} term {} leader {} last {} durable {} committed {} applied {}{}{}\n", i + 1,
                          static_cast<int>(status->role), status->term, status->leader, status->last_index,
                          status->durable_index, status->commit_index, status->applied_index,
                          status->settled ? " settled" : "", status->recovering ? " recovering" : "");
    }
    for (const std::string& line : trace_) text += line;
    return text;
  }

  /// Describes the first violation, or returns an empty string.
  [[nodiscard]] const std::string& violation() const { return oracle_.violation(); }
  [[nodiscard]] ClusterOracle& oracle() { return oracle_; }
  [[nodiscard]] const ClusterOracle& oracle() const { return oracle_; }
  /// Checks that all journals match and would pass startup validation.
  void compare() {
    std::map<std::uint64_t, Digest> chains;
    for (std::uint32_t i = 0; i < size(); ++i) {
      if (is_retired(i)) continue;
      auto reader = JournalReader::open(at(i).disk(), "/node", 0);  // Start at the oldest batch.
      while (reader) {
        const auto batch = reader->next();
        if (!batch) report_violation(fmt::format("node {}: {}", i + 1, batch.error().message));
        if (!batch || !*batch) break;
        const BatchHeader& header = *(*batch)->header;
        if (chains.emplace(header.index, header.chain).first->second != header.chain)
          report_violation(fmt::format("node {}: batch {} differs from other members", i + 1, header.index));
      }
      // Startup validation is stricter than JournalReader.
      const auto info = inspect_journal(at(i).disk(), "/node", InspectDepth::blocks);
      if (!info || !info->valid())
        report_violation(fmt::format("node {}: {}", i + 1,
                                     info ? lockstep::describe(info->findings.front()) : info.error().message));
    }
  }
  void report_violation(std::string text) { oracle_.report_violation(invariant::same_journal, std::move(text)); }

  /// Adds a line to the trace shown on failure.
  template <class... Args>
  void trace(fmt::format_string<Args...> format, Args&&... args) {
    trace_.push_back(fmt::format("  {:5} ms: {}\n", clock_.steady_ns() / 1'000'000,
                                 fmt::format(format, std::forward<Args>(args)...)));
  }

 private:
  struct Member {
    MemoryDisk disk;                               ///< Valid while the member is down.
    std::unique_ptr<MemberClock> clock = nullptr;  // Must outlive the node.
    std::unique_ptr<SimulatedNode> node = nullptr;
    std::int64_t paused_until_ns = 0;
    std::int64_t clock_off_ns = 0;
    Pace pace = Pace::normal;
    bool joins = false;
    bool is_retired = false;
    bool may_fail = false;
    bool failed = false;
    std::uint64_t hash_log_read_bytes = 0;
  };

  /// Returns the path of an in-memory cluster key file private to this process.
  static const std::string& key_file() {
    static const std::string path = [] {
      constexpr std::string_view key = "a key for all of the simulated";
      const int file = ::memfd_create("key", MFD_CLOEXEC);
      const bool is_there = ::write(file, key.data(), key.size()) == std::ssize(key) && ::fchmod(file, S_IRUSR) == 0;
      LOCKSTEP_ASSERT(is_there, "creating the cluster key file must succeed");
      return fmt::format("/proc/self/fd/{}", file);
    }();
    return path;
  }

  void poll_once(std::uint32_t member) {
    Node& node = at(member).node();
    if (before_poll_) before_poll_(member);
    node.poll_once();
    read_roots(member);
    if (!node.failed()) return;
    members_[member].failed = true;
    const std::string text = fmt::format("node {} has failed: {}", member + 1, node.failure().message);
    trace("{}", text);
    if (text.find("no majority") != std::string::npos)
      oracle_.report_violation(invariant::equal_states, text);
    else if (!members_[member].may_fail)
      oracle_.report_violation(invariant::members_live, text);
  }

  /// Reports the member's new hash log entries to the oracle.
  void read_roots(std::uint32_t member) {
    std::uint64_t& read_bytes = members_[member].hash_log_read_bytes;
    const std::span<const std::byte> bytes = at(member).disk().bytes(hash_log_path);
    for (; read_bytes + sizeof(HashEntry) <= bytes.size(); read_bytes += sizeof(HashEntry)) {
      HashEntry entry;
      std::memcpy(&entry, bytes.data() + read_bytes, sizeof entry);
      oracle_.recorded(member + 1, entry);
    }
  }

  /// Installs hooks that wrap the member's next engine in a WatchedEngine.
  void watch(std::uint32_t member) {
    product_seams().options = [this, seed = static_cast<std::uint32_t>(random_())](consensus::RaftOptions& options) {
      options.seed = seed;
      options.rules = faults_.rules;
    };
    product_seams().engine = [this, member](consensus::NodeId id, std::unique_ptr<consensus::Engine> engine) {
      if (faults_.wrap) engine = faults_.wrap(std::move(engine));
      LOCKSTEP_ASSERT(id == member + 1, "engine id must match the member being started");
      return std::make_unique<WatchedEngine>(std::move(engine), id, oracle_);
    };
  }

  static constexpr const char* hash_log_path = "/node/hashlog";

  const Application& application_;
  std::mt19937_64 random_;
  ManualClock clock_;
  PeerFabric fabric_;
  EngineFaults faults_;
  std::uint64_t snapshot_every_bytes_;
  ClusterOracle oracle_;
  std::vector<Member> members_;
  std::vector<std::string> trace_;
  std::function<void(std::uint32_t)> before_poll_;
};

}  // namespace lockstep::testing
