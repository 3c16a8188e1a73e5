// SPDX-License-Identifier: Apache-2.0

/// Injects one fault into a journal whose batches were all acknowledged: a truncated file, a bit flip, or a zeroed,
/// random or misplaced sector. Recovery must return every batch or fail. If it fails, repair must fix the journal or
/// report the missing batches. A corrupt segment header must never lose data.
///
/// There is one known exception. The writer records that its last batches are durable about 1 ms after syncing them. If
/// it dies before that, recovery may mistake corruption of those batches for a torn write and discard them.

#include <fmt/format.h>

#include <algorithm>
#include <cstring>
#include <memory>

#include "journal/format/block.hpp"
#include "journal/format/directory.hpp"
#include "journal/format/hard_state.hpp"
#include "journal/testing/journal_run.hpp"
#include "tests/faults/campaign.hpp"

namespace {

using namespace lockstep;
using namespace lockstep::faults;

constexpr std::uint64_t sector_bytes = disk_block_bytes;

/// The disk contents after the journal writer has stopped, and the expected recovery result.
struct Image {
  MemoryDisk disk;
  Expectations expected;
  std::vector<std::string> files;
};

enum class StopState {
  marked,     ///< The journal ends with a MARK block, which records that all batches are durable.
  unmarked,   ///< The writer was killed before it recorded that its last batches are durable.
  restarted,  ///< A restart closed the last used segment and preallocated new ones, but wrote no batch.
  packed,     ///< The writer shut down and packed every segment (rewrote it without padding).
};

/// Builds a journal written by two successive processes.
Result<std::unique_ptr<Image>> make_image(StopState stop_state) {
  const bool marked = stop_state != StopState::unmarked;
  const bool packs = stop_state == StopState::packed;
  auto image = std::make_unique<Image>();
  MemoryDisk disk(3);
  const std::vector<std::byte> schema(600, std::byte{9});
  for (std::uint64_t run_number = 1; run_number <= 2; ++run_number) {
    auto run = LOCKSTEP_TRY(JournalRun::start(disk, data_directory, image->expected.history, run_number,
                                              packs ? packed_journal : small_journal, schema));
    for (int i = 0; i < 22; ++i)
      if (!(packs ? run->append_small() : run->append_random()) || !run->settle())
        return fail(ErrorCode::io, "test setup failed");
    if (marked) run->advance(10'000'000);
    for (int i = 0; i < 10; ++i) run->poll();
    if (!packs) continue;
    LOCKSTEP_TRY(run->writer().close());
    LOCKSTEP_TRY(run->writer().shrink());
  }
  if (stop_state == StopState::restarted) {
    auto run = LOCKSTEP_TRY(JournalRun::start(disk, data_directory, image->expected.history, 3, small_journal, schema));
    for (int i = 0; i < 10; ++i) run->poll();
  }
  image->disk = disk.copy();
  const std::uint64_t appended = image->expected.history.size();
  image->expected.acknowledged = marked ? appended : appended - small_journal.max_inflight;
  image->expected.may_reject = true;
  const auto names = LOCKSTEP_TRY(image->disk.list(data_directory));
  for (const std::string& name : names) image->files.push_back(data_directory + "/" + name);
  return image;
}

/// Reads the corrupt journal without running recovery. The reader must return only correct batches. If it stops before
/// the last acknowledged batch, it must report an error or possible data loss (TailClass::ambiguous).
Result<void> check_reader(MemoryDisk& disk, const Expectations& expected) {
  auto reader = JournalReader::open(disk, data_directory, 0);
  if (!reader) return {};
  for (std::uint64_t last = 0;;) {
    const auto batch = reader->next();
    if (!batch) return {};
    const bool reported = reader->tail() && reader->tail()->tail == TailClass::ambiguous;
    if (!*batch && (last >= expected.acknowledged || reported)) return {};
    if (!*batch)
      return fail(ErrorCode::diverged, fmt::format("reader silently omitted acknowledged batches after {}", last));
    ++last;
    if (last > expected.history.size() ||
        std::memcmp((*batch)->header, &expected.history[last - 1], sizeof(BatchHeader)) != 0)
      return fail(ErrorCode::diverged, fmt::format("reader returned a wrong batch after batch {}", last - 1));
  }
}

/// Describes one injected fault.
struct Injection {
  const char* what;
  const std::string& file;
  std::uint64_t at;
  bool thorough;                           ///< Also run the slower checks.
  std::string_view expected_verdict = {};  ///< Outcome that check_restart() must return. Empty allows any outcome.
};

/// Corrupts a copy of the journal's disk and checks recovery.
template <class Do>
void run_case(Campaign& campaign, const Image& image, const Injection& injection, Do&& inject) {
  campaign.run([&]() -> Result<std::string> {
    MemoryDisk disk = image.disk.copy();
    inject(disk);
    Expectations expected = image.expected;
    expected.thorough = injection.thorough;
    Result<std::string> verdict;
    if (injection.thorough)
      if (auto read = check_reader(disk, expected); !read) verdict = std::unexpected(read.error());
    if (verdict) verdict = check_restart(disk, expected);
    if (verdict && !injection.expected_verdict.empty() && *verdict != injection.expected_verdict)
      verdict = violation(fmt::format("outcome is '{}', expected '{}'", *verdict, injection.expected_verdict));
    if (verdict) return verdict;
    return fail(verdict.error().code,
                fmt::format("{} {} at {}: {}", injection.file, injection.what, injection.at, verdict.error().message));
  });
}

void cut_at_each_byte(Campaign& campaign, const Image& image) {
  const std::uint64_t stride = campaign.is_long() ? 1 : 307;
  for (const std::string& file : image.files) {
    const auto bytes = image.disk.bytes(file);
    for (std::uint64_t size = campaign.seed() % stride; size < bytes.size(); size += stride)
      run_case(campaign, image, {"truncated", file, size, size % 16 == 0}, [&](MemoryDisk& disk) {
        disk.put(file, {bytes.begin(), bytes.begin() + static_cast<std::ptrdiff_t>(size)});
      });
  }
}

/// Flips one bit per test case. A long run tries every bit, except in all-zero sectors. Other runs try a sample.
void flip_each_bit(Campaign& campaign, const Image& image) {
  const std::uint64_t stride = campaign.is_long() ? 1 : 257;
  const std::uint64_t blank_stride = campaign.is_long() ? 397 : 39'019;
  for (const std::string& file : image.files) {
    const auto bytes = image.disk.bytes(file);
    for (std::uint64_t bit = campaign.seed() % stride; bit < bytes.size() * 8;) {
      const std::uint64_t sector = bit / 8 / sector_bytes * sector_bytes;
      const bool blank = all_zero(bytes.subspan(sector, std::min<std::uint64_t>(sector_bytes, bytes.size() - sector)));
      run_case(campaign, image, {"with a bit flipped", file, bit, bit % 64 == 0},
               [&](MemoryDisk& disk) { disk.flip_bit(file, bit); });
      // Take large steps through an all-zero sector, but stop at its end, because the next sector may hold data.
      bit = blank ? std::min(bit + blank_stride, (sector + sector_bytes) * 8) : bit + stride;
    }
  }
}

/// Flips segment header bits one at a time. Recovery must discard an unused segment, and repair must fix a used one.
void flip_headers(Campaign& campaign, const Image& image) {
  const std::uint64_t stride = campaign.is_long() ? 1 : 61;
  for (const std::string& file : image.files) {
    if (!file.ends_with(".jnl")) continue;
    const bool preallocated = all_zero(image.disk.bytes(file).subspan(sector_bytes));
    for (std::uint64_t bit = campaign.seed() % stride; bit < sector_bytes * 8; bit += stride)
      run_case(
          campaign, image,
          {"with a bit of its header flipped", file, bit, true, preallocated ? "torn" : "rejected: corrupt, repaired"},
          [&](MemoryDisk& disk) { disk.flip_bit(file, bit); });
  }
}

/// Overwrites each segment header completely. Repair must restore the header of a used segment.
void lose_headers(Campaign& campaign, const Image& image) {
  for (const std::string& file : image.files) {
    if (!file.ends_with(".jnl")) continue;
    const bool preallocated = all_zero(image.disk.bytes(file).subspan(sector_bytes));
    for (const int fill : {0, 0x5c})
      run_case(campaign, image,
               {"with its header overwritten", file, static_cast<std::uint64_t>(fill), true,
                preallocated ? std::string_view() : "rejected: corrupt, repaired"},
               [&](MemoryDisk& disk) {
                 disk.overwrite(file, 0, std::vector<std::byte>(sector_bytes, static_cast<std::byte>(fill)));
               });
  }
}

/// Writes garbage into unused segment files. Recovery may fail only for the file that directly follows a finished
/// segment, because only that file could have held batches.
void corrupt_preallocated(Campaign& campaign, const Image& image, StopState stop_state) {
  const std::uint64_t stride = campaign.is_long() ? 1 : 5;
  bool after_seal = stop_state == StopState::restarted;
  for (const std::string& file : image.files) {
    if (!file.ends_with(".jnl") || !all_zero(image.disk.bytes(file).subspan(sector_bytes))) continue;
    const std::uint64_t pieces = (image.disk.bytes(file).size() - sector_bytes) / device_piece_bytes;
    for (std::uint64_t piece = campaign.seed() % stride; piece < pieces; piece += stride) {
      const std::uint64_t at = sector_bytes + piece * device_piece_bytes;
      run_case(campaign, image, {"with garbage in preallocated space", file, at, true, after_seal ? "" : "torn"},
               [&](MemoryDisk& disk) {
                 std::vector<std::byte> garbage(device_piece_bytes * (1 + piece % 9), std::byte{0xb7});
                 garbage.resize(std::min<std::size_t>(garbage.size(), image.disk.bytes(file).size() - at));
                 disk.overwrite(file, at, garbage);
               });
    }
    after_seal = false;
  }
}

void lose_each_piece(Campaign& campaign, const Image& image) {
  for (const std::uint64_t piece : {std::uint64_t{sector_bytes}, std::uint64_t{device_piece_bytes}})
    for (const std::string& file : image.files)
      for (std::uint64_t at = 0; at + piece <= image.disk.bytes(file).size(); at += piece)
        run_case(campaign, image, {"with a zeroed range", file, at, true},
                 [&](MemoryDisk& disk) { disk.overwrite(file, at, std::vector<std::byte>(piece)); });
}

void fill_each_sector_at_random(Campaign& campaign, const Image& image) {
  for (const std::string& file : image.files)
    for (std::uint64_t at = 0; at + sector_bytes <= image.disk.bytes(file).size(); at += sector_bytes)
      run_case(campaign, image, {"with a random sector", file, at, true}, [&](MemoryDisk& disk) {
        std::mt19937_64 random = campaign.random_of(campaign.next_case());
        std::vector<std::byte> garbage(sector_bytes);
        for (std::byte& byte : garbage) byte = static_cast<std::byte>(random());
        disk.overwrite(file, at, garbage);
      });
}

/// Simulates misdirected writes: for each pair of written sectors, copies one over the other.
void copy_sectors(Campaign& campaign, const Image& image) {
  struct Place {
    std::string file;
    std::uint64_t at;
  };
  std::vector<Place> places;
  for (const std::string& file : image.files)
    for (std::uint64_t at = 0; at + sector_bytes <= image.disk.bytes(file).size(); at += sector_bytes)
      if (!all_zero(image.disk.bytes(file).subspan(at, sector_bytes))) places.push_back({file, at});
  const std::uint64_t stride = campaign.is_long() ? 1 : 7;
  for (std::uint64_t pair = campaign.seed() % stride; pair < places.size() * places.size(); pair += stride) {
    const Place& from = places[pair / places.size()];
    const Place& to = places[pair % places.size()];
    if (&from == &to) continue;
    run_case(campaign, image, {"with a misplaced sector", to.file, to.at, pair % 4 == 0}, [&](MemoryDisk& disk) {
      const auto bytes = image.disk.bytes(from.file).subspan(from.at, sector_bytes);
      disk.overwrite(to.file, to.at, bytes);
    });
  }
}

void lose_each_file(Campaign& campaign, const Image& image) {
  for (const std::string& file : image.files) {
    run_case(campaign, image, {"removed", file, 0, true}, [&](MemoryDisk& disk) { (void)disk.remove(file); });
    for (const std::string& other : image.files)
      if (other != file)
        run_case(campaign, image, {"replaced by another file", other, 0, true},
                 [&](MemoryDisk& disk) { (void)disk.rename(file, other); });
  }
}

void corrupt_files(Campaign& campaign, const Image& image, StopState stop_state) {
  corrupt_preallocated(campaign, image, stop_state);
  flip_headers(campaign, image);
  lose_headers(campaign, image);
  lose_each_file(campaign, image);
  lose_each_piece(campaign, image);
}

void corrupt_everything(Campaign& campaign, const Image& image, StopState stop_state) {
  corrupt_files(campaign, image, stop_state);
  fill_each_sector_at_random(campaign, image);
  copy_sectors(campaign, image);
  cut_at_each_byte(campaign, image);
  flip_each_bit(campaign, image);
}

}  // namespace

int main(int argc, char** argv) {
  Campaign campaign(
      "Injects one fault into an acknowledged journal: truncation, a bit flip, a zeroed, random or misplaced "
      "sector,\nor a missing or renamed file. Recovery must return every batch or fail.",
      argc, argv);
  for (const StopState stop_state : {StopState::restarted, StopState::marked, StopState::unmarked, StopState::packed}) {
    const auto image = make_image(stop_state);
    if (!image) {
      fmt::print(stderr, "{}\n", image.error().message);
      return 1;
    }
    // The `restarted` journal differs from the others only in its unused segment files, so it needs fewer cases.
    if (stop_state == StopState::restarted)
      corrupt_files(campaign, **image, stop_state);
    else
      corrupt_everything(campaign, **image, stop_state);
  }
  return campaign.finish();
}
