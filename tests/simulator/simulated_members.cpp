// SPDX-License-Identifier: Apache-2.0
#include "tests/simulator/simulated_members.hpp"

#include <algorithm>
#include <cerrno>
#include <cstring>
#include <map>
#include <thread>

#include "cluster/recovery/member_state.hpp"
#include "journal/format/hard_state.hpp"
#include "journal/format/hash_log.hpp"
#include "journal/read/reader.hpp"
#include "journal/repair/inspect.hpp"
#include "journal/write/witness.hpp"
#include "lockstep/detail/assert.hpp"
#include "replay/core/releases.hpp"
#include "runtime/core/runner.hpp"
#include "runtime/crash/crash_handler.hpp"
#include "runtime/crash/crash_marker.hpp"
#include "runtime/crash/crash_record.hpp"
#include "runtime/upgrade/state_copy.hpp"
#include "runtime/upgrade/state_migration.hpp"
#include "server/upgrade/upgrade_agent.hpp"

namespace lockstep::testing {
namespace {

/// Gives the next start a random placement of its shards.
void randomize_shard_loads(MemoryDisk& disk, std::uint32_t shards, std::uint64_t seed) {
  const auto file = disk.map_shared(std::string("/node/") + CrashMarkers::file_name,
                                    CrashMarkers::loads_offset + shards * sizeof(std::uint64_t));
  if (!file) return;
  std::mt19937_64 random(seed);
  const std::span loads(reinterpret_cast<std::uint64_t*>(file->get() + CrashMarkers::loads_offset), shards);
  for (std::uint64_t& load : loads) load = random() % 4 == 0 ? 0 : random();
}

}  // namespace

SimulatedMembers::SimulatedMembers(const Application& application, std::uint32_t size, std::uint64_t seed,
                                   EngineFaults faults, std::uint64_t snapshot_every_bytes,
                                   const detail::CodecFactory& resp, Durability durability)
    : releases_{{application.release(), &application}},
      random_(seed),
      clock_(1'700'000'000'000'000'000),
      fabric_(clock_, seed),
      faults_(std::move(faults)),
      snapshot_every_bytes_(snapshot_every_bytes),
      resp_(resp),
      durability_(durability) {
  if (size != 0) found(size, seed);
}

void SimulatedMembers::found(std::uint32_t size, std::uint64_t seed) {
  is_standalone_ = size == 0;
  size = std::max(size, 1U);
  for (std::uint32_t i = 1; i <= size; ++i) members_.push_back({.disk = MemoryDisk(seed * 100 + i)});
  for (std::uint32_t i = 0; i < size; ++i) start(i);
}

SimulatedMembers::SimulatedMembers(const Application& application, MemoryDisk disk, std::uint64_t seed)
    : SimulatedMembers(application, 0, seed) {
  members_.push_back({.disk = std::move(disk)});
}

SimulatedNode& SimulatedMembers::start_standalone(const StandaloneOptions& options) {
  NodeConfig config;
  config.executors = options.executors;
  config.snapshot_every_bytes = options.snapshot_every_bytes;
  config.durability = options.durability;
  open(0, options.resp, std::move(config), nullptr);
  return at(0);
}

void SimulatedMembers::settle() {
  Node& node = at(0).node();
  for (int idle = 0; idle < 20 && !node.failed();) {
    idle = at(0).poll() > 0 ? 0 : idle + 1;
    clock_.advance(20'000);
  }
}

std::uint32_t SimulatedMembers::join() {
  members_.push_back({.disk = MemoryDisk(random_()), .joins = true});
  start(size() - 1);
  return size() - 1;
}

void SimulatedMembers::join_again(std::uint32_t member) {
  members_[member] = {.disk = MemoryDisk(random_()), .joins = true};
  start(member);
}

void SimulatedMembers::retire(std::uint32_t member) {
  if (members_[member].node != nullptr) kill(member);
  members_[member].is_retired = true;
}

bool SimulatedMembers::is_up(std::uint32_t member) const {
  return members_[member].node != nullptr && members_[member].node->rejection().empty() && !members_[member].ended;
}

bool SimulatedMembers::start(std::uint32_t member, bool may_reject) {
  Member& it = members_[member];
  if (clock_.steady_ns() < it.down_until_ns) return false;

  NodeConfig config;
  config.executors = 1 + static_cast<std::uint32_t>(random_() % 3);
  config.perimeters = 1 + static_cast<std::uint32_t>(random_() % 3);
  config.durability = durability_;
  config.snapshot_every_bytes = snapshot_every_bytes_;
  if (!is_standalone_) {
    config.cluster_node = member + 1;
    config.cluster_name = "simulated";
    config.cluster_bootstrap = !it.joins;
    config.cluster_join = it.joins;
    for (std::uint32_t i = 1; i <= size(); ++i)
      if (it.joins || !members_[i - 1].joins)
        config.cluster_members += fmt::format("{}={} ", i, members_[i - 1].moved_to.value_or(address(i - 1)));
    config.make_engine = [this, seed = static_cast<std::uint32_t>(random_())](const consensus::RaftOptions& options) {
      return make_engine(options, seed);
    };
  }
  open(member, resp_, std::move(config),
       is_standalone_ ? nullptr : &fabric_.plug_in(member, it.moved_to.value_or(address(member))));
  if (it.ended) {
    kill(member);
    return false;
  }
  LOCKSTEP_ASSERT(is_standalone_ || it.is_watched || !is_up(member) || !at(member).node().consensus_status(),
                  "a member must create its engine with NodeConfig::make_engine");
  const std::string& rejection = at(member).rejection();
  trace("node {} starts{}{}", member + 1, rejection.empty() ? "" : " and fails: ", rejection);
  may_reject = may_reject || (is_standalone_ && oracle_.has_doubts() && rejection.contains("own hash log"));
  if (!rejection.empty() && !may_reject && !(it.is_leaving && rejection.contains("was removed")))
    oracle_.report_violation(invariant::members_start, fmt::format("node {}: {}", member + 1, rejection));
  if (rejection.empty() && at(member).node().is_fenced()) oracle_.fenced(member + 1);
  if (!rejection.empty() && it.is_leaving) it.is_retired = true;
  if (rejection.empty()) check_known_loss(member);
  return rejection.empty();
}

void SimulatedMembers::check_known_loss(std::uint32_t member) {
  const consensus::Index stored = std::exchange(members_[member].stored_at_volume_failure, 0);
  if (stored == 0) return;
  MemoryDisk disk = at(member).disk().copy();
  auto reader = JournalReader::open(disk, "/node", 0);
  if (!reader || reader->hard_state().recovery_state != RecoveryState::normal ||
      reader->hard_state().resumed_after_index != 0)
    return;
  while (reader->next().value_or(std::nullopt)) continue;
  if (reader->position().index < stored)
    oracle_.report_violation(invariant::losses_are_known,
                             fmt::format("node {} had acknowledged batch {}, and trusts a log that ends at {}",
                                         member + 1, stored, reader->position().index));
}

void SimulatedMembers::set_disk(std::uint32_t member, Pace pace) {
  if (!is_up(member)) return;
  members_[member].pace = pace;
  at(member).disk().complete_only(pace == Pace::normal ? UINT64_MAX : 0);
}

void SimulatedMembers::fail_disk(std::uint32_t member, std::uint64_t nth, MemoryDisk::Fault fault) {
  if (!is_up(member)) return;
  members_[member].may_fail = true;
  at(member).disk().fail_at(nth, fault, EIO);
}

void SimulatedMembers::set_clock(std::uint32_t member, std::int64_t by_ns, std::int64_t drift_ppm) {
  Member& it = members_[member];
  it.clock_off_ns += by_ns;
  it.max_clock_off_ns = std::max(it.max_clock_off_ns, it.clock_off_ns);
  if (!is_up(member)) return;
  it.clock->step(by_ns);
  it.clock->drift(drift_ppm);
}

void SimulatedMembers::reset_clock(std::uint32_t member) {
  if (is_up(member)) {
    members_[member].clock->drift(0);
    members_[member].clock->step(-members_[member].clock->off_ns());
  }
  members_[member].clock_off_ns = 0;
}

void SimulatedMembers::save_disk(std::uint32_t member, Crash how, std::optional<std::uint64_t> seed) {
  const MemoryDisk& disk = *members_[member].live_disk;
  members_[member].disk = how == Crash::process_crash ? disk.copy() : disk.after_power_cut(seed ? *seed : random_());
  members_[member].was_intact = is_intact(member);
  if (how == Crash::process_crash) return;
  note_loss(member);
  Member& it = members_[member];
  if (how != Crash::volume_failure) {
    ++it.power_cuts;
    return;
  }
  const consensus::Status last = status(member).value_or(consensus::Status{});
  it.stored_at_volume_failure = std::min(last.durable_index, last.commit_index);
  // The witness is in the host's memory.
  MemoryDisk host = disk.copy();
  const std::string path = Witness::path_of(load_hard_state(it.disk, "/node").value().witness_id);
  std::copy_n(host.map_shared(path, sizeof(WitnessRecord))->get(), sizeof(WitnessRecord),
              it.disk.map_shared(path, sizeof(WitnessRecord))->get());
}

void SimulatedMembers::replace_disk(std::uint32_t member, MemoryDisk disk) {
  members_[member].disk = std::move(disk);
  members_[member].scans_whole_journal = true;
  members_[member].stored_at_volume_failure = 0;
  members_[member].has_outlived_loss = false;
  note_loss(member);
}

void SimulatedMembers::note_loss(std::uint32_t member) {
  members_[member].was_intact = false;
  members_[member].committed_at_loss = oracle_.committed_index();
}

/// Returns true if a member with Durability::write has every batch that it has acknowledged, and has recorded that.
bool SimulatedMembers::is_intact(std::uint32_t member) const {
  const Member& it = members_[member];
  if (it.node == nullptr) return it.was_intact;
  const auto current = is_up(member) ? status(member) : std::nullopt;
  if (durability_ == Durability::fsync || !current || current->recovering || it.may_fail) return false;
  MemoryDisk disk = it.live_disk->copy();
  if (const auto state = load_hard_state(disk, "/node"); !state || state->recovery_state != RecoveryState::normal)
    return false;
  return it.was_intact || std::min(current->durable_index, current->commit_index) >= it.committed_at_loss;
}

bool SimulatedMembers::tolerates_power_cut(std::uint32_t member) const {
  if (durability_ == Durability::fsync) return true;
  for (std::uint32_t i = 0; i < size(); ++i)
    if (i != member && !is_retired(i) && !is_intact(i)) return false;
  return true;
}

std::optional<std::uint32_t> SimulatedMembers::running_member() const {
  return running_ && !members_[*running_].ended ? running_ : std::nullopt;
}

void SimulatedMembers::crash_in_handler(Crash how) {
  trace("node {} crashes in invocation {}", *running_ + 1, record_crash(*active_crash_context).invocation.id.text());
  end_process(how);
}

void SimulatedMembers::end_process(Crash how) {
  if (before_end_ && is_up(*running_)) before_end_(*running_);
  save_disk(*running_, how, {});
  members_[*running_].ended = how;
}

void SimulatedMembers::stall_in_handler(std::int64_t for_ns, const std::function<void()>& act) {
  if (!may_stall_) return;
  const std::uint32_t member = *running_;
  members_[member].stalled_runner = running_runner_;
  // The other handlers run on another thread, because the running one owns this thread's variables.
  std::thread([&] {
    for (const std::int64_t until_ns = clock_.steady_ns() + for_ns; clock_.steady_ns() < until_ns; step()) act();
  }).join();
  running_ = member;
  running_runner_ = *std::exchange(members_[member].stalled_runner, std::nullopt);
  may_stall_ = true;
}

void SimulatedMembers::kill(std::uint32_t member, Crash how, std::optional<std::uint64_t> seed) {
  MemoryDisk& disk = at(member).disk();
  if (const auto ended = std::exchange(members_[member].ended, std::nullopt)) {
    how = *ended;
  } else {
    save_disk(member, how, seed);
  }
  disk.hold_files("");
  stall_disk(member, false);  // Resume the disk, because the node's destructor waits for in-flight I/O.
  members_[member].node.reset();
  fabric_.unplug(member, how != Crash::silent_cut);
  trace("node {} crashes (crash kind {})", member + 1, static_cast<int>(how));
}

void SimulatedMembers::stop(std::uint32_t member) {
  stall_disk(member, false);
  running_ = member;
  const auto stopped = at(member).node().stop();
  running_.reset();
  if (members_[member].ended) return kill(member);
  read_roots(member);
  trace("node {} has shut down", member + 1);
  if (!stopped && !may_fail(member) && !has_failed(member))
    oracle_.report_violation(invariant::members_stay_up,
                             fmt::format("node {}: {}", member + 1, stopped.error().message));
  const bool is_synced = stopped && is_intact(member);
  kill(member);  // The host loses power after the process has ended.
  members_[member].was_intact = is_synced;
}

bool SimulatedMembers::wants_reopening(std::uint32_t member) const {
  if (!is_up(member)) return false;
  Node& node = members_[member].node->node();
  return node.wants_reopening() || (node.upgrades() != nullptr && node.upgrades()->wants_switch());
}

void SimulatedMembers::reopen(std::uint32_t member) {
  const bool needs_full_scan = at(member).node().needs_full_scan();
  const bool has_diverged =
      !at(member).node().is_fenced() &&
      cluster::read_member_state(at(member).disk(), "/node").value_or(cluster::MemberState()).fence;
  if (has_diverged || at(member).node().memory_faults().suspect_type) {
    // The member may save its state, or the hashes of what it has answered.
    stall_disk(member, false);
    running_ = member;
    static_cast<void>(poll_shutdown(member));
    static_cast<void>(at(member).node().stop());
    running_.reset();
  }
  if (at(member).node().upgrades() == nullptr || !at(member).node().upgrades()->wants_switch()) {
    members_[member].memory_faults = at(member).node().memory_faults();
    kill(member, Crash::process_crash);
  } else if (const auto switched = switch_release(member); !switched) {
    return oracle_.report_violation(invariant::members_stay_up, switched.error().message);
  }
  members_[member].scans_whole_journal = needs_full_scan && !handover_.state;
  start(member);
}

/// Stops the member for an upgrade and saves what the next release needs to start. The `serve` command does the same
/// before it executes the new binary.
Result<void> SimulatedMembers::switch_release(std::uint32_t member) {
  stall_disk(member, false);
  PendingSwitch next;
  LOCKSTEP_TRY(at(member).node().stop_for_switch(next));
  kill(member, Crash::process_crash);
  if (!next.state) return note_activation(members_[member].disk, "/node", next.activation.position.index);
  handover_.state.emplace(LOCKSTEP_TRY(next.state->reader()));
  handover_.frozen_at_ns = next.frozen_at_ns;
  handover_.needed_release = next.activation.to.executable_number();
  return {};
}

/// Runs a task of the next release. Compares the result of the final one with a migration of the whole state.
Result<UpgradeMessage> SimulatedMembers::migrate(std::uint32_t member, const MigrationTask& task) {
  if (before_migration_) LOCKSTEP_TRY(before_migration_(member, task));
  const Application& next = *releases_.at(task.release);
  const auto run = [&] {
    // A migration runs in a child process, so no fault of its handlers ends the node.
    const std::optional<std::uint32_t> polled = std::exchange(running_, std::nullopt);
    auto report = run_migration_task(next, at(member).config(), at(member).disk(), clock_, task);
    running_ = polled;
    return report;
  };
  if (!task.is_final()) return run();
  const SnapshotContents frozen = task.state->view().value().contents();
  UpgradeMessage report = LOCKSTEP_TRY(run());
  if (!checks_migrations_) return report;
  StateCopy whole(MemorySnapshot::create().value());
  LOCKSTEP_TRY(whole.update(at(member).node().upgrades()->execution(), frozen.header, frozen.manifest));
  const auto expected = migrate_snapshot(whole.snapshot(), next, report.record.to);
  if (!expected || expected->root != report.record.new_root)
    oracle_.report_violation(invariant::whole_migration, fmt::format("node {} has another root", member + 1));
  return report;
}

bool SimulatedMembers::has_missed_upgrade(std::uint32_t member) const {
  const auto current = is_up(member) && release_of(member) != leading_release_ ? status(member) : std::nullopt;
  return current && current->last_index == 0 && leading_release_ != 0;
}

void SimulatedMembers::isolate(std::uint32_t member) {
  for (std::uint32_t other = 0; other < size(); ++other) {
    fabric_.cut(member, other);
    fabric_.cut(other, member);
  }
}

void SimulatedMembers::pause(std::uint32_t member, std::int64_t for_ns) {
  members_[member].paused_until_ns = clock_.steady_ns() + for_ns;
}

void SimulatedMembers::step() {
  for (std::uint32_t i = 0; i < size(); ++i)
    if (is_up(i) && members_[i].pace == Pace::slow)
      at(i).disk().complete_only(random_() % 8 == 0 ? 1 + random_() % 3 : 0);
  for (std::uint32_t i = 0; i < size(); ++i)
    for (std::uint64_t iterations = random_() % 3;
         iterations > 0 && is_up(i) && !members_[i].failed && members_[i].paused_until_ns <= clock_.steady_ns();
         --iterations)
      poll_once(i);
  if (const std::optional<std::uint32_t> leading = leader()) leading_release_ = release_of(*leading);
  clock_.advance(static_cast<std::int64_t>(20'000 + random_() % 200'000));
}

bool SimulatedMembers::wait(const std::function<bool()>& holds, std::int64_t at_most_ns) {
  for (const std::int64_t until_ns = clock_.steady_ns() + at_most_ns; clock_.steady_ns() < until_ns; step())
    if (holds() || !violation().empty()) return violation().empty();
  return false;
}

std::optional<consensus::Status> SimulatedMembers::status(std::uint32_t member) const {
  return members_[member].node->node().consensus_status();
}

std::optional<std::uint32_t> SimulatedMembers::leader() const {
  std::optional<std::uint32_t> best;
  consensus::Term term = 0;
  for (std::uint32_t i = 0; i < size(); ++i) {
    if (!is_up(i)) continue;
    const auto status = members_[i].node->node().consensus_status();
    if (status && status->role == consensus::Role::leader && status->settled && status->term > term &&
        !members_[i].waits) {
      best = i;
      term = status->term;
    }
  }
  return best;
}

bool SimulatedMembers::all_caught_up() const {
  if (!leader()) return false;
  std::optional<consensus::Index> last;
  for (std::uint32_t i = 0; i < size(); ++i) {
    if (is_retired(i)) continue;
    if (!is_up(i) || members_[i].lacks_state) return false;
    const auto status = members_[i].node->node().consensus_status();
    if (!status || status->applied_index != status->last_index ||
        last.value_or(status->last_index) != status->last_index)
      return false;
    last = status->last_index;
  }
  // A member publishes its status only now and then, so all of them may still show the same earlier batch.
  return last >= oracle_.committed_index();
}

bool SimulatedMembers::others_have_all(std::uint32_t member) const {
  for (std::uint32_t i = 0; i < size(); ++i) {
    if (i == member || is_retired(i)) continue;
    const auto other = is_up(i) ? status(i) : std::nullopt;
    if (!other || other->recovering || std::min(other->durable_index, other->commit_index) < oracle_.committed_index())
      return false;
  }
  return tolerates_power_cut(member);
}

std::string SimulatedMembers::describe() const {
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

std::int64_t SimulatedMembers::latest_plausible_ns() {
  constexpr std::int64_t drift_allowance_ns = 10'000'000'000;
  std::vector<std::int64_t> offsets_ns{0};
  for (const Member& member : members_) offsets_ns.push_back(member.max_clock_off_ns);
  std::ranges::sort(offsets_ns, std::greater());
  return clock_.real_ns() + offsets_ns[1] + drift_allowance_ns;
}

void SimulatedMembers::compare() {
  const std::int64_t latest_ns = latest_plausible_ns();
  std::map<std::uint64_t, Digest> chains;
  for (std::uint32_t i = 0; i < size(); ++i) {
    if (is_retired(i)) continue;
    auto reader = JournalReader::open(at(i).disk(), "/node", 0);  // Start at the oldest batch.
    while (reader) {
      const auto batch = reader->next();
      if (!batch) report_violation(fmt::format("node {}: {}", i + 1, batch.error().message));
      if (!batch || !*batch) break;
      const BatchHeader& header = *(*batch)->header;
      if (header.last_time_ns > latest_ns)
        report_violation(fmt::format("node {}: the timestamp of batch {} is too far ahead", i + 1, header.index));
      if (chains.emplace(header.index, header.chain).first->second != header.chain)
        report_violation(fmt::format("node {}: batch {} differs from other members", i + 1, header.index));
    }
    // Also run the journal checks used at startup, which detect corruption that JournalReader accepts.
    const auto info = inspect_journal(at(i).disk(), "/node", InspectDepth::blocks);
    if (!info || !info->valid())
      report_violation(
          fmt::format("node {}: {}", i + 1, info ? lockstep::describe(info->findings.front()) : info.error().message));
  }
}

void SimulatedMembers::open(std::uint32_t member, const detail::CodecFactory& resp, NodeConfig config,
                            FakeNetwork* host) {
  Member& it = members_[member];
  it.clock = std::make_unique<MemberClock>(clock_);
  it.clock->step(it.clock_off_ns);
  if (durability_ == Durability::write) it.clock->set_boot_id(1 + it.power_cuts);
  it.hash_log_read_bytes = sizeof(HashLogHeader);
  ++it.starts;
  config.route_seed = ++total_starts_;
  config.has_clients_on_all_threads = true;
  it.may_fail = it.failed = it.is_watched = false;
  // Small sizes make a short run reach the limits.
  config.segment_bytes = 1 << 20;
  config.max_batch_bytes = 64 << 10;
  config.max_frame_bytes = 32 << 10;
  config.batch_buffers = 8;
  config.snapshot_quota_bytes = 1 << 20;
  config.journal_kept_bytes = 0;
  config.old_segment_scan_bytes = std::exchange(it.scans_whole_journal, false) ? UINT64_MAX : 0;
  config.handler_timeout_ms += it.extra_timeout_ms;
  config.memory_faults = std::exchange(it.memory_faults, {});
  config.genesis = {.shards = 8, .max_rounds = 64, .checkpoint_interval = 64};
  config.read_memory = [this, member] { return read_memory_ ? read_memory_(member) : MemoryUse{}; };
  config.next_release = [this, member] {
    return std::make_shared<SimulatedRelease>(std::bind_front(&SimulatedMembers::migrate, this, member));
  };
  if (before_start_) before_start_(config);
  // The copy of the generator keeps the faults of a seed independent of the placements.
  randomize_shard_loads(it.disk, config.genesis.shards, std::mt19937_64(random_)() + total_starts_);
  const bool follows_leader =
      releases_.size() > 1 && releases_.contains(leading_release_) && !newest_genesis(it.disk, "/node");
  it.release = follows_leader ? leading_release_ : releases_.rbegin()->first;
  if (handover_.state) it.release = std::exchange(handover_.needed_release, 0);
  for (;;) {
    if (before_poll_) before_poll_(member);
    running_ = member;
    it.is_opening = true;
    it.node = std::make_unique<SimulatedNode>(*releases_.at(it.release), resp, config, std::move(it.disk), *it.clock,
                                              host, &handover_, [&](MemoryDisk& disk) { it.live_disk = &disk; });
    it.is_opening = false;
    running_.reset();
    const std::uint32_t needed = std::exchange(handover_, {}).needed_release;
    if (needed == it.release || !releases_.contains(needed)) break;
    it.release = needed;
    it.disk = it.node->disk().copy();
  }

  it.waits = it.lacks_state = false;
  if (!is_up(member) || host == nullptr) return;
  it.waits = CrashFile::read(it.node->disk(), "/node").value_or(CrashRecord()).wait.is_waiting != 0 &&
             !it.node->node().is_fenced();
  it.lacks_state = it.waits && it.node->node().health().has(Condition::awaiting_verdict);
}

void SimulatedMembers::poll_once(std::uint32_t member) {
  Node& node = at(member).node();
  if (before_poll_) before_poll_(member);
  Member& it = members_[member];
  if (it.pace == Pace::very_slow) {
    const bool is_due = clock_.steady_ns() >= it.next_completion_ns;
    MemoryDisk& disk = at(member).disk();
    if (is_due) {
      disk.complete_only(disk.in_flight());
      it.next_completion_ns = clock_.steady_ns() + 60'000'000;
    }
  }
  const auto runners = node.runners();
  for (std::size_t i = 0; i < runners.size(); ++i) {
    const bool is_paused = i < at(member).config().perimeters && clock_.steady_ns() < it.perimeters_paused_until_ns;
    if (i != 0 && (random_() % 4 == 0 || is_paused)) continue;
    // The standby thread of the shared layout takes over the other agents of a stalled executor.
    if (it.stalled_runner == i && i != 0) continue;
    running_ = member;
    running_runner_ = i;
    may_stall_ = std::ranges::none_of(members_, [](const Member& each) { return each.stalled_runner.has_value(); });
    const bool runs_executors = clock_.steady_ns() >= it.executors_paused_until_ns && it.stalled_runner != i;
    if (runs_executors) {
      poll_runner(member, i);
    } else {
      runners[i]->poll_as_standby();
    }
    running_.reset();
    may_stall_ = false;
    if (it.ended) return it.stalled_runner ? void() : kill(member);
  }
  read_roots(member);
  if (!node.failed()) return;
  members_[member].failed = true;
  const std::string text = fmt::format("node {} has failed: {}", member + 1, node.failure().message);
  trace("{}", text);
  if (text.contains("has lost committed batches") && oracle_.lost_entries() != 0)
    members_[member].has_outlived_loss = true;
  else if (!members_[member].may_fail && !(members_[member].is_leaving && text.contains("was removed")))
    oracle_.report_violation(invariant::members_stay_up, text);
}

void SimulatedMembers::poll_runner(std::uint32_t member, std::size_t index) {
  SimulatedNode& node = at(member);
  Runner& runner = *node.node().runners()[index];
  if (idling_ == Idling::sleep) {
    const bool has_input = index < node.config().perimeters && node.network_of_thread(index).may_have_events();
    runner.poll_unless_asleep(has_input || (index == 0 && node.disk().in_flight() != 0));
  } else if (idling_ == Idling::spin) {
    runner.poll_while_spinning();
  } else {
    runner.poll();
  }
}

void SimulatedMembers::read_roots(std::uint32_t member) {
  static const std::string hash_log_path = "/node/hashlog";
  if (const auto file = at(member).disk().identify(hash_log_path); file && !*file) return;  // A test has deleted it.

  std::uint64_t& read_bytes = members_[member].hash_log_read_bytes;
  const std::span<const std::byte> bytes = at(member).disk().bytes(hash_log_path);
  for (; read_bytes + sizeof(HashEntry) <= bytes.size(); read_bytes += sizeof(HashEntry)) {
    HashEntry entry;
    std::memcpy(&entry, bytes.data() + read_bytes, sizeof entry);
    oracle_.recorded(member + 1, entry);
  }
}

Result<std::unique_ptr<consensus::Engine>> SimulatedMembers::make_engine(consensus::RaftOptions options,
                                                                         std::uint32_t seed) {
  options.seed = seed;
  options.rules = faults_.rules;
  auto engine = LOCKSTEP_TRY(consensus::make_raft_engine(options));
  if (faults_.wrap) engine = faults_.wrap(std::move(engine));
  members_[options.id - 1].is_watched = true;
  return oracle_.watch(options.id, std::move(engine));
}

}  // namespace lockstep::testing
