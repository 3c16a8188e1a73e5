// SPDX-License-Identifier: Apache-2.0
#pragma once

/// SimulatedMembers: a cluster of whole nodes on the calling thread: each with a disk in memory, a clock of its own and
/// clients that are the test, all with one PeerFabric between them. Everything that happens is a function of the seed.
/// What a cluster promises is held against each step of its members (cluster_oracle.hpp), and what was done to them is
/// kept as a trace. Not here: who does it (cluster_campaign.hpp). One at a time in a program, on one thread.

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

#include "base/assert.hpp"
#include "consensus/testing/engine_mutants.hpp"
#include "journal/format/hash_log.hpp"
#include "journal/read/reader.hpp"
#include "journal/repair/inspect.hpp"
#include "runtime/cluster/testing/peer_fabric.hpp"
#include "tests/simulation/cluster_oracle.hpp"
#include "tests/simulation/member_clock.hpp"
#include "tests/simulation/product_seams.hpp"
#include "tests/simulation/simulated_node.hpp"

namespace lockstep::testing {

/// What is wrong with every member's engine; nothing, if not said.
struct EngineFaults {
  consensus::testing::WrapEngine wrap = {};
  consensus::RaftRules rules = {};
};

class SimulatedMembers {
 public:
  /// Each takes a snapshot when its journal has grown by `snapshot_every_bytes`; 0: never.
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

  /// One more node, with an empty disk, that waits to be added. Returns which.
  std::uint32_t join() {
    members_.push_back({.disk = MemoryDisk(random_()), .joins = true});
    start(size() - 1);
    return size() - 1;
  }
  /// One that was retired, with an empty disk, under its old number.
  void join_again(std::uint32_t member) {
    members_[member] = {.disk = MemoryDisk(random_()), .joins = true};
    start(member);
  }
  /// It is to be removed: that ends it.
  void may_end(std::uint32_t member) { members_[member].may_fail = true; }
  /// It is none any more, and nothing is expected of it.
  void retire(std::uint32_t member) {
    if (members_[member].node != nullptr) kill(member);
    members_[member].is_retired = true;
  }
  [[nodiscard]] bool is_retired(std::uint32_t member) const { return members_[member].is_retired; }
  /// Where the others reach it.
  static std::string address(std::uint32_t member) { return fmt::format("10.0.0.{}:7100", member + 1); }

  [[nodiscard]] std::uint32_t size() const { return static_cast<std::uint32_t>(members_.size()); }
  /// It has been started, and was not refused.
  [[nodiscard]] bool is_up(std::uint32_t member) const {
    return members_[member].node != nullptr && members_[member].node->rejection().empty();
  }
  [[nodiscard]] SimulatedNode& at(std::uint32_t member) { return *members_[member].node; }
  [[nodiscard]] ManualClock& clock() { return clock_; }
  [[nodiscard]] PeerFabric& fabric() { return fabric_; }

  /// False when the node refuses, which is a fault unless its disk was tampered with.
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
    config.cluster_begin = !it.joins;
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
    trace("node {} starts{}{}", member + 1, rejection.empty() ? "" : ", and refuses: ", rejection);
    if (!rejection.empty() && !may_reject)
      oracle_.complain(promise::members_start, fmt::format("node {}: {}", member + 1, rejection));
    if (rejection.empty() && at(member).node().is_fenced()) oracle_.fenced(member + 1);
    return rejection.empty();
  }

  /// How a member's disk completes what it was asked for.
  enum class Pace { normal, slow, stopped };
  void set_disk(std::uint32_t member, Pace pace) {
    if (!is_up(member)) return;
    members_[member].pace = pace;
    at(member).disk().complete_only(pace == Pace::normal ? UINT64_MAX : 0);
  }
  void stall_disk(std::uint32_t member, bool stalled) { set_disk(member, stalled ? Pace::stopped : Pace::normal); }
  /// As many of what it was asked for as that, and no more.
  void complete_only(std::uint32_t member, std::uint64_t calls) { at(member).disk().complete_only(calls); }
  /// One of its next operations fails, with which it must end: see has_failed().
  void fail_disk(std::uint32_t member, std::uint64_t nth, MemoryDisk::Fault fault) {
    if (!is_up(member)) return;
    members_[member].may_fail = true;
    at(member).disk().fail_at(nth, fault, EIO);
  }
  [[nodiscard]] bool has_failed(std::uint32_t member) const { return members_[member].failed; }
  [[nodiscard]] bool may_fail(std::uint32_t member) const { return members_[member].may_fail; }

  /// Its time of day is set, and goes on with this drift; what it counts from its start drifts alike.
  void set_clock(std::uint32_t member, std::int64_t by_ns, std::int64_t drift_ppm) {
    Member& it = members_[member];
    it.clock_off_ns += by_ns;
    if (!is_up(member)) return;
    it.clock->step(by_ns);
    it.clock->drift(drift_ppm);
  }

  /// It shows true time again, for as long as it does not drift.
  void right_clock(std::uint32_t member) {
    if (is_up(member))
      members_[member].clock->drift(0), members_[member].clock->step(-members_[member].clock->off_ns());
    members_[member].clock_off_ns = 0;
  }

  /// Called with a member before it starts or gets a turn: for actors that do what no actor may, and know where they
  /// run.
  void before_polls(std::function<void(std::uint32_t)> call) { before_poll_ = std::move(call); }

  enum class Crash {
    power_cut,     ///< what was not synced is there or not, by pieces of 512 bytes
    silent_cut,    ///< the same, and nobody is told that its connections have ended
    process_dies,  ///< all that was written is there
  };
  void kill(std::uint32_t member, Crash how = Crash::power_cut) {
    MemoryDisk& disk = at(member).disk();
    members_[member].disk = how == Crash::process_dies ? disk.copy() : disk.after_power_cut(random_());
    disk.hold_files("");
    stall_disk(member, false);  // its end waits for what is in flight, which nobody sees any more
    members_[member].node.reset();
    fabric_.unplug(member, how != Crash::silent_cut);
    trace("node {} dies ({})", member + 1, static_cast<int>(how));
  }

  /// Its work has ended, and it wants to be opened anew.
  [[nodiscard]] bool wants_reopening(std::uint32_t member) const {
    return is_up(member) && members_[member].node->node().wants_reopening();
  }
  void reopen(std::uint32_t member) {
    kill(member, Crash::process_dies);
    start(member);
  }

  /// While it is down: what was there is gone, and this is there instead.
  void replace_disk(std::uint32_t member, MemoryDisk disk) { members_[member].disk = std::move(disk); }
  [[nodiscard]] const MemoryDisk& disk_of(std::uint32_t member) const { return members_[member].disk; }

  /// It stands still for a while, as a process that gets no CPU does.
  void pause(std::uint32_t member, std::int64_t for_ns) {
    members_[member].paused_until_ns = clock_.steady_ns() + for_ns;
  }

  /// A short while passes.
  void step() {
    for (std::uint32_t i = 0; i < size(); ++i)
      if (is_up(i) && members_[i].pace == Pace::slow)
        at(i).disk().complete_only(random_() % 8 == 0 ? 1 + random_() % 3 : 0);
    for (std::uint32_t i = 0; i < size(); ++i)
      for (std::uint64_t iterations = random_() % 3;
           iterations > 0 && is_up(i) && !members_[i].failed && members_[i].paused_until_ns <= clock_.steady_ns();
           --iterations)
        turn(i);
    clock_.advance(static_cast<std::int64_t>(20'000 + random_() % 200'000));
  }
  /// Steps until it holds; false when it does not within this time.
  template <class Condition>
  bool wait(Condition holds, std::int64_t at_most_ns = 20'000'000'000) {
    for (const std::int64_t until_ns = clock_.steady_ns() + at_most_ns; clock_.steady_ns() < until_ns; step())
      if (holds() || !complaint().empty()) return complaint().empty();
    return false;
  }

  /// How a member that is up stands in the cluster.
  [[nodiscard]] std::optional<consensus::Status> status(std::uint32_t member) const {
    return members_[member].node->node().consensus_status();
  }
  /// Who lets requests in, as far as it knows; the newest term's, if several believe so.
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
  /// All are up and have executed all there is, which is known once somebody leads.
  [[nodiscard]] bool are_level() const {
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

  /// How each member stands, for whoever looks at a failure.
  [[nodiscard]] std::string describe() const {
    std::string text = fmt::format("{}: {}\n", oracle_.broken(), complaint());
    for (std::uint32_t i = 0; i < size(); ++i) {
      const auto status = is_up(i) ? members_[i].node->node().consensus_status() : std::nullopt;
      if (!status) {
        text += fmt::format("node {}: down\n", i + 1);
        continue;
      }
      text += fmt::format("node {}: role {} term {} of {} last {} durable {} committed {} applied {}{}{}\n", i + 1,
                          static_cast<int>(status->role), status->term, status->leader, status->last_index,
                          status->durable_index, status->commit_index, status->applied_index,
                          status->settled ? " settled" : "", status->recovering ? " limbo" : "");
    }
    for (const std::string& line : trace_) text += line;
    return text;
  }

  /// What must not be, if it is; empty otherwise.
  [[nodiscard]] const std::string& complaint() const { return oracle_.complaint(); }
  [[nodiscard]] ClusterOracle& oracle() { return oracle_; }
  [[nodiscard]] const ClusterOracle& oracle() const { return oracle_; }
  /// Holds the members' journals against each other, and each to what a start asks of it.
  void compare() {
    std::map<std::uint64_t, Digest> chains;
    for (std::uint32_t i = 0; i < size(); ++i) {
      if (is_retired(i)) continue;
      auto reader = JournalReader::open(at(i).disk(), "/node", 0);  // from wherever it begins
      while (reader) {
        const auto batch = reader->next();
        if (!batch) complain(fmt::format("node {}: {}", i + 1, batch.error().message));
        if (!batch || !*batch) break;
        const BatchHeader& header = *(*batch)->header;
        if (chains.emplace(header.index, header.chain).first->second != header.chain)
          complain(fmt::format("node {} has another batch {} than others", i + 1, header.index));
      }
      // What a start would refuse, although a reader gets through.
      const auto info = inspect_journal(at(i).disk(), "/node", InspectDepth::blocks);
      if (!info || !info->valid())
        complain(fmt::format("node {}: {}", i + 1,
                             info ? lockstep::describe(info->findings.front()) : info.error().message));
    }
  }
  void complain(std::string text) { oracle_.complain(promise::same_journal, std::move(text)); }

  /// Notes what was done, for whoever looks at a failure.
  template <class... Args>
  void trace(fmt::format_string<Args...> format, Args&&... args) {
    trace_.push_back(fmt::format("  {:5} ms: {}\n", clock_.steady_ns() / 1'000'000,
                                 fmt::format(format, std::forward<Args>(args)...)));
  }

 private:
  struct Member {
    MemoryDisk disk;                               ///< while it is down
    std::unique_ptr<MemberClock> clock = nullptr;  // outlives the node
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

  /// A file, since that is where a node has its key from; of this process alone, and gone with it.
  static const std::string& key_file() {
    static const std::string path = [] {
      constexpr std::string_view key = "a key for all of the simulated";
      const int file = ::memfd_create("key", MFD_CLOEXEC);
      const bool is_there = ::write(file, key.data(), key.size()) == std::ssize(key) && ::fchmod(file, S_IRUSR) == 0;
      LOCKSTEP_ASSERT(is_there, "there is no memory for a key");
      return fmt::format("/proc/self/fd/{}", file);
    }();
    return path;
  }

  void turn(std::uint32_t member) {
    Node& node = at(member).node();
    if (before_poll_) before_poll_(member);
    node.turn();
    read_roots(member);
    if (!node.failed()) return;
    members_[member].failed = true;
    const std::string text = fmt::format("node {} has failed: {}", member + 1, node.failure().message);
    trace("{}", text);
    if (text.find("no majority") != std::string::npos)
      oracle_.complain(promise::equal_states, text);
    else if (!members_[member].may_fail)
      oracle_.complain(promise::members_live, text);
  }

  /// What it recorded of its state since it was last looked at.
  void read_roots(std::uint32_t member) {
    std::uint64_t& read_bytes = members_[member].hash_log_read_bytes;
    const std::span<const std::byte> bytes = at(member).disk().bytes(hash_log_path);
    for (; read_bytes + sizeof(HashEntry) <= bytes.size(); read_bytes += sizeof(HashEntry)) {
      HashEntry entry;
      std::memcpy(&entry, bytes.data() + read_bytes, sizeof entry);
      oracle_.recorded(member + 1, entry);
    }
  }

  /// The engine that the member is about to make stands under the oracle's eyes.
  void watch(std::uint32_t member) {
    product_seams().options = [this, seed = static_cast<std::uint32_t>(random_())](consensus::RaftOptions& options) {
      options.seed = seed;
      options.rules = faults_.rules;
    };
    product_seams().engine = [this, member](consensus::NodeId id, std::unique_ptr<consensus::Engine> engine) {
      if (faults_.wrap) engine = faults_.wrap(std::move(engine));
      LOCKSTEP_ASSERT(id == member + 1, "another member makes an engine");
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
