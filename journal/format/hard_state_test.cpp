// SPDX-License-Identifier: Apache-2.0
#include "journal/format/hard_state.hpp"

#include <doctest/doctest.h>

#include <cerrno>
#include <cstring>
#include <functional>

#include "base/testing/results.hpp"
#include "journal/testing/memory_disk.hpp"

namespace lockstep::hard_state_test {

const std::string path = "data/hardstate";

MemoryDisk new_disk() {
  MemoryDisk disk;
  REQUIRE(disk.make_directory("data"));
  HardState first;
  first.term = 1;
  REQUIRE(HardStateFile::create(disk, "data", first));
  return disk;
}

std::vector<std::byte> copy_at(const MemoryDisk& disk, std::uint64_t offset) {
  const auto bytes = disk.bytes(path).subspan(offset, disk_block_bytes);
  return {bytes.begin(), bytes.end()};
}

void store_term(Disk& disk, std::uint64_t term) {
  auto file = must(HardStateFile::open(disk, "data"));
  HardState next = file.value();
  next.term = term;
  REQUIRE(file.store(next));
}

/// Applies `change` to the stored state and recomputes the checksum.
void rewrite(MemoryDisk& disk, const std::function<void(HardState&)>& change, bool second_copy_too) {
  HardState state;
  std::memcpy(&state, disk.bytes(path).data(), sizeof state);
  change(state);
  state.checksum = xxh3_128(std::as_bytes(std::span(&state, 1)).subspan(sizeof(Digest)));
  disk.overwrite(path, 0, std::as_bytes(std::span(&state, 1)));
  state.copy = 1;
  if (second_copy_too) disk.overwrite(path, hard_state_second_copy, std::as_bytes(std::span(&state, 1)));
}

TEST_CASE("storing the hard state persists the value and increments its sequence number") {
  MemoryDisk disk = new_disk();
  store_term(disk, 7);
  const auto file = must(HardStateFile::open(disk, "data"));
  CHECK(file.value().term == 7);
  CHECK(file.value().sequence == 2);
}

TEST_CASE("T42: a completed hard state update survives a power cut even if one of its two copies is stale or corrupt") {
  std::uint64_t states = 0;
  for (std::uint64_t nth = 1; nth <= 5; ++nth) {  // Power fails at write, sync, write, sync (1-4) or never (5).
    for (std::uint64_t seed = 0; seed < 20; ++seed) {
      MemoryDisk disk = new_disk();
      store_term(disk, 2);
      const auto old_copies = std::vector{copy_at(disk, 0), copy_at(disk, hard_state_second_copy)};
      bool acknowledged = false;
      {
        auto file = must(HardStateFile::open(disk, "data"));
        HardState next = file.value();
        next.term = 3;
        disk.fail_at(nth, MemoryDisk::Fault::power_cut, 0);
        acknowledged = file.store(next).has_value();
      }
      CHECK(acknowledged == (nth == 5));
      for (int fault = 0; fault < 5; ++fault, ++states) {
        MemoryDisk after = disk.after_power_cut(seed);
        const std::uint64_t offset = fault % 2 == 0 ? 0 : hard_state_second_copy;
        if (fault < 2) after.overwrite(path, offset + 100, std::vector(1, std::byte{0x55}));
        if (fault >= 2 && fault < 4) after.overwrite(path, offset, old_copies[static_cast<std::size_t>(fault % 2)]);
        const auto file = HardStateFile::open(after, "data");
        if (acknowledged) CHECK_MESSAGE((file && file->value().term == 3), "an acknowledged value was lost");
        if (file) CHECK(file->value().term >= 2);
        if (fault == 4) CHECK_MESSAGE(file, "the file must open after a power cut without corruption");
      }
    }
  }
  CHECK(states == 500);
}

TEST_CASE("T42: the hard state opens after repeated power cuts during updates") {
  for (std::uint64_t seed = 0; seed < 200; ++seed) {
    std::mt19937_64 random(seed);
    MemoryDisk disk = new_disk();
    std::uint64_t stored = 1;
    for (int crash = 0; crash < 12; ++crash) {
      {
        auto file = HardStateFile::open(disk, "data");
        REQUIRE_MESSAGE(file, "seed " << seed << ": " << file.error().message);
        REQUIRE(file->value().term >= stored);
        HardState next = file->value();
        next.term = std::max(next.term, stored) + 1;
        disk.fail_at(1 + random() % 7, MemoryDisk::Fault::power_cut, 0);
        if (file->store(next)) stored = next.term;
      }
      disk = disk.after_power_cut(random());
    }
  }
}

TEST_CASE("T42: a hard state update repairs a corrupt copy first, so a crash never leaves both copies invalid") {
  for (std::uint64_t corrupt = 0; corrupt < 2; ++corrupt) {
    for (std::uint64_t nth = 1; nth <= 7; ++nth) {
      for (std::uint64_t seed = 0; seed < 10; ++seed) {
        MemoryDisk disk = new_disk();
        store_term(disk, 2);
        disk.overwrite(path, corrupt * hard_state_second_copy + 100, std::vector(1, std::byte{0x55}));
        disk.fail_at(nth, MemoryDisk::Fault::power_cut, 0);
        {
          auto file = HardStateFile::open(disk, "data");
          if (file) {
            HardState next = file->value();
            next.term = 3;
            (void)file->store(next);
          }
        }
        MemoryDisk after = disk.after_power_cut(seed);
        const auto file = must(HardStateFile::open(after, "data"));
        CHECK(file.value().term >= 2);
      }
    }
  }
}

TEST_CASE("T43: a hard state file is corrupt if its size is wrong or its two copies are both invalid or inconsistent") {
  const auto rejected = [](MemoryDisk& disk) {
    const auto file = HardStateFile::open(disk, "data");
    return !file && file.error().code == ErrorCode::corrupt;
  };
  MemoryDisk both_bad = new_disk();
  both_bad.overwrite(path, 200, std::vector(1, std::byte{1}));
  both_bad.overwrite(path, hard_state_second_copy + 200, std::vector(1, std::byte{1}));
  CHECK(rejected(both_bad));

  MemoryDisk fork = new_disk();
  rewrite(fork, [](HardState& state) { state.term = 99; }, false);
  CHECK(rejected(fork));

  MemoryDisk gap = new_disk();
  const auto old_copy = copy_at(gap, hard_state_second_copy);
  store_term(gap, 2);
  store_term(gap, 3);
  gap.overwrite(path, hard_state_second_copy, old_copy);
  CHECK(rejected(gap));

  MemoryDisk longer = new_disk();
  longer.put(path, std::vector<std::byte>(hard_state_file_bytes + 1));
  CHECK(rejected(longer));
}

TEST_CASE("a hard state with a newer version, unknown flags or nonzero reserved bytes is rejected as incompatible") {
  for (const auto& change :
       std::vector<std::function<void(HardState&)>>{[](HardState& state) { state.version = journal_version + 1; },
                                                    [](HardState& state) { state.flags = hard_state_known_flags + 1; },
                                                    [](HardState& state) { state.zero2[5] = 1; }}) {
    MemoryDisk disk = new_disk();
    rewrite(disk, change, true);
    check_error(HardStateFile::open(disk, "data"), ErrorCode::incompatible);
  }
}

TEST_CASE("a hard state of an older journal format is rejected, and the error names that format") {
  MemoryDisk disk = new_disk();
  rewrite(disk, [](HardState& state) { state.version = journal_version - 1; }, true);
  check_error(HardStateFile::open(disk, "data"), ErrorCode::incompatible,
              "has journal format " + std::to_string(journal_version - 1));
}

TEST_CASE("a failed hard state write leaves the in-memory value unchanged") {
  MemoryDisk disk = new_disk();
  auto file = must(HardStateFile::open(disk, "data"));
  disk.fail_at(2, MemoryDisk::Fault::error, EIO);
  HardState next = file.value();
  next.term = 5;
  CHECK_FALSE(file.store(next));
  CHECK(file.value().term == 1);
}

}  // namespace lockstep::hard_state_test
