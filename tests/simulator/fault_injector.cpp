// SPDX-License-Identifier: Apache-2.0
#include "tests/simulator/fault_injector.hpp"

#include <fmt/format.h>

#include <algorithm>
#include <string>
#include <vector>

#include "journal/format/block.hpp"
#include "journal/format/directory.hpp"
#include "journal/format/hard_state.hpp"

namespace lockstep::testing {

std::vector<std::string> used_segments(const MemoryDisk& disk) {
  std::vector<std::string> used;
  MemoryDisk scratch_disk = disk.copy();
  const auto names = scratch_disk.list("/node");
  if (!names) return used;
  for (const std::string& name : *names) {
    if (!segment_id_of(name)) continue;
    const auto bytes = disk.bytes("/node/" + name);
    if (bytes.size() > disk_block_bytes && !all_zero(bytes.subspan(disk_block_bytes))) used.push_back("/node/" + name);
  }
  return used;
}

std::size_t used_bytes(std::span<const std::byte> bytes) {
  while (bytes.size() >= disk_block_bytes && all_zero(bytes.last(disk_block_bytes)))
    bytes = bytes.first(bytes.size() - disk_block_bytes);
  while (!bytes.empty() && bytes.back() == std::byte{0}) bytes = bytes.first(bytes.size() - 1);
  return bytes.size();
}

std::string flip_a_bit(MemoryDisk& disk, const std::string& path, std::mt19937_64& random) {
  const std::span<const std::byte> bytes = disk.bytes(path);
  const std::size_t at = random() % used_bytes(bytes);
  const std::byte flipped = bytes[at] ^ std::byte{static_cast<unsigned char>(1U << (random() % 8))};
  disk.overwrite(path, at, {&flipped, 1});
  return fmt::format("flipped a bit in byte {} of {}", at, path);
}

std::string overwrite_sectors(MemoryDisk& disk, const std::string& path, std::mt19937_64& random) {
  const std::size_t used = used_bytes(disk.bytes(path));
  const std::size_t from = disk_block_bytes + random() % (used - disk_block_bytes) / 512 * 512;
  const std::size_t bytes = std::min<std::size_t>(512 * (1 + random() % 8), disk.bytes(path).size() - from);
  std::vector<std::byte> other(bytes);
  for (std::byte& byte : other) byte = static_cast<std::byte>(random());
  disk.overwrite(path, from, other);
  return fmt::format("overwrote {} bytes at offset {} of {}", bytes, from, path);
}

std::string remove_segment(MemoryDisk& disk, const std::string& path) {
  const auto removed = disk.remove(path);
  return removed ? path + " was deleted" : std::string();
}

void FaultInjector::step() {
  if (below(300) == 0) inject_fault();
  if (kinds_.volumes && below(1000) == 0) fail_volume(target());
  if (kinds_.kills && members_.durability() == Durability::write && below(4000) == 0) crash_all_processes();
  if (kinds_.clocks && below(3000) == 0) {
    const auto member = static_cast<std::uint32_t>(below(members_.size()));
    members_.trace("node {} pauses all client I/O threads but the first", member + 1);
    members_.pause_perimeters(member, static_cast<std::int64_t>(below(500'000'000)));
  }
  for (std::uint32_t i = 0; i < members_.size(); ++i)
    if (members_.is_up(i) && members_.has_failed(i)) {
      ++stats_.failures;
      crash_member(i);
    }
}

void FaultInjector::stop() {
  members_.trace("fault injection stopped");
  lasting_ = none;
  members_.fabric().heal();
  members_.fabric().set_delay_us(300);
  members_.fabric().reset_links();
  members_.fabric().set_window_bytes(1U << 20U);
  for (std::uint32_t i = 0; i < members_.size(); ++i) {
    if (members_.is_up(i) && members_.may_fail(i)) crash_member(i);
    members_.pause(i, 0);
    members_.reset_clock(i);
    members_.set_disk(i, Pace::normal);
    members_.pause_executors(i, 0);
    if (!members_.is_up(i) && !members_.is_retired(i)) members_.start(i);
  }
}

std::uint32_t FaultInjector::target() {
  const auto leader = members_.leader();
  return leader && below(2) == 0 ? *leader : static_cast<std::uint32_t>(below(members_.size()));
}

void FaultInjector::crash_member(std::uint32_t member) {
  ++stats_.crashes;
  before_crash_(member);
  const std::uint64_t how = below(6);
  // With Durability::write, a node that stops after a disk error records that it may have lost batches.
  if (members_.has_failed(member) && members_.durability() == Durability::write) {
    members_.set_disk(member, Pace::normal);
    static_cast<void>(members_.poll_shutdown(member));
    static_cast<void>(members_.at(member).node().stop());
  }
  if (!members_.tolerates_power_cut(member)) return members_.kill(member, Crash::process_crash);
  members_.kill(member, how == 0 ? Crash::silent_cut : how < 3 ? Crash::process_crash : Crash::power_cut);
}

void FaultInjector::fail_volume(std::uint32_t member) {
  if (!members_.is_up(member) || !members_.tolerates_power_cut(member)) return;
  ++stats_.crashes;
  before_crash_(member);
  members_.kill(member, Crash::volume_failure);
}

void FaultInjector::crash_all_processes() {
  for (std::uint32_t i = 0; i < members_.size(); ++i) {
    if (!members_.is_up(i) || members_.may_fail(i)) continue;
    ++stats_.crashes;
    before_crash_(i);
    members_.kill(i, Crash::process_crash);
  }
  start_all();
}

void FaultInjector::inject_fault() {
  const std::uint32_t member = target();
  const auto other = static_cast<std::uint32_t>((member + 1 + below(members_.size() - 1)) % members_.size());
  const bool is_enabled[] = {kinds_.kills, kinds_.network, kinds_.network, kinds_.disks, kinds_.clocks, true};
  const std::uint64_t kind = below(std::size(is_enabled));
  if (!is_enabled[kind]) return;
  switch (kind) {
    case 0:
      return below(3) == 0 ? start_all() : members_.is_up(member) ? crash_member(member) : start_all();
    case 1:
      return inject_network_fault(member, other);
    case 2:
      return inject_connection_fault();
    case 3:
      return inject_disk_fault(member);
    case 4:
      return inject_clock_fault(member);
    default:
      return start_all();
  }
}

void FaultInjector::start_all() {
  for (std::uint32_t i = 0; i < members_.size(); ++i)
    if (!members_.is_up(i) && !members_.is_retired(i)) start(i);
}

void FaultInjector::start(std::uint32_t member) {
  if (kinds_.disks && below(2) == 0 && members_.others_have_all(member)) return start_corrupt(member);
  members_.start(member);
}

void FaultInjector::inject_network_fault(std::uint32_t member, std::uint32_t other) {
  lasting_.network = true;
  switch (below(7)) {
    case 0:
      members_.trace("link from node {} to node {} is down", member + 1, other + 1);
      return members_.fabric().cut(member, other);
    case 1:
      members_.trace("node {} is isolated", member + 1);
      return members_.isolate(member);
    case 2:
      members_.trace("inbound traffic to node {} is blocked", member + 1);
      for (std::uint32_t i = 0; i < members_.size(); ++i) members_.fabric().cut(i, member);
      return;
    case 3:
      return members_.fabric().set_delay_us(below(10) == 0 ? 40'000 : 50 + below(2000));
    case 4: {
      const PeerFabric::Link link{static_cast<std::int64_t>(below(40'000'000)),
                                  below(2) * (100'000 + below(2'000'000))};
      members_.trace("link between nodes {} and {} has a delay of {} ns and {} bytes/s", member + 1, other + 1,
                     link.one_way_ns, link.bytes_per_second);
      return members_.fabric().set_link(member, other, link);
    }
    default:
      members_.trace("all partitions healed");
      lasting_.network = false;
      return members_.fabric().heal();
  }
}

void FaultInjector::inject_connection_fault() {
  switch (below(4)) {
    case 0:
      members_.trace("a connection is reset");
      return members_.fabric().reset_one();
    case 1:
      members_.trace("a connection is cut mid-stream");
      return members_.fabric().tear_one();
    case 2:
      members_.trace("a connection stalls");
      return members_.fabric().stall_one(static_cast<std::int64_t>(below(1'500'000'000)));
    default:
      return members_.fabric().set_window_bytes(below(2) == 0 ? 1U << 20U : 200 + below(20'000));
  }
}

void FaultInjector::inject_disk_fault(std::uint32_t member) {
  lasting_.disks = true;
  switch (below(6)) {
    case 0:
      members_.trace("node {}'s disk stalls", member + 1);
      return members_.set_disk(member, Pace::stopped);
    case 1:
      members_.trace("node {}'s disk is slow", member + 1);
      return members_.set_disk(member, below(4) == 0 ? Pace::very_slow : Pace::slow);
    case 2: {
      if (!members_.tolerates_power_cut(member)) return;
      members_.trace("disk error scheduled on node {}", member + 1);
      const MemoryDisk::Fault fault = below(2) == 0 ? MemoryDisk::Fault::error : MemoryDisk::Fault::short_write;
      return members_.fail_disk(member, 1 + below(30), fault);
    }
    default:
      lasting_.disks = false;
      for (std::uint32_t i = 0; i < members_.size(); ++i) members_.set_disk(i, Pace::normal);
  }
}

void FaultInjector::inject_clock_fault(std::uint32_t member) {
  lasting_.clocks = true;
  switch (below(4)) {
    case 0: {
      const std::int64_t max_s = below(2) == 0 ? 3600 : 2;  // An error of an hour bars a member from leading.
      const std::int64_t by_ns =
          static_cast<std::int64_t>(below(2 * static_cast<std::uint64_t>(max_s) * 1000)) * 1'000'000 -
          max_s * second_ns;
      members_.trace("node {}'s wall clock jumps by {} s", member + 1, by_ns / second_ns);
      return members_.set_clock(member, by_ns, 0);
    }
    case 1: {
      const std::int64_t ppm = static_cast<std::int64_t>(below(100'000)) - 50'000;
      members_.trace("node {}'s clock drifts by {} ppm", member + 1, ppm);
      return members_.set_clock(member, 0, ppm);
    }
    default: {
      const std::uint64_t max_ns = below(8) == 0 ? 3'000'000'000 : 600'000'000;
      const auto for_ns = static_cast<std::int64_t>(below(max_ns));
      if (below(3) == 0) {
        members_.trace("node {}'s executors pause for {} ms", member + 1, 2 * for_ns / 1'000'000);
        return members_.pause_executors(member, 2 * for_ns);
      }
      members_.trace("node {} pauses for {} ms", member + 1, for_ns / 1'000'000);
      return members_.pause(member, for_ns);
    }
  }
}

void FaultInjector::start_corrupt(std::uint32_t member) {
  MemoryDisk disk = members_.disk_of(member).copy();
  const std::vector<std::string> segments = used_segments(disk);
  if (segments.empty()) return static_cast<void>(members_.start(member));
  const std::string& path = segments[below(segments.size())];
  // Do not delete a segment if it is the only one, or if the member is still recovering from earlier corruption.
  // Deleting it could lose the start of the journal, which can be repaired only from a manually taken snapshot.
  const auto state = load_hard_state(disk, "/node");
  const bool is_whole = state && state->recovery_state == RecoveryState::normal;
  const std::uint64_t how = below(segments.size() > 1 && is_whole ? 3 : 2);
  members_.trace("node {}: {}", member + 1,
                 how == 0   ? flip_a_bit(disk, path, random_)
                 : how == 1 ? overwrite_sectors(disk, path, random_)
                            : remove_segment(disk, path));
  members_.replace_disk(member, std::move(disk));
  ++stats_.corrupt;
  members_.start(member);
}

}  // namespace lockstep::testing
