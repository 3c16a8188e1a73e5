// SPDX-License-Identifier: Apache-2.0
#include "runtime/storage/snapshot_scrubber.hpp"

#include <algorithm>

#include "base/log.hpp"

namespace lockstep {

void SnapshotScrubber::watch(std::uint64_t index, std::uint64_t file_bytes) {
  constexpr std::int64_t rest_ns_per_mib = 1'000'000'000;
  const auto file_mib = static_cast<std::int64_t>(file_bytes >> 20U);
  rest_ns_ = std::clamp(file_mib * rest_ns_per_mib, min_rest_ns, max_rest_ns);

  index_ = index;
  next_step_ns_.reset();
  verifier_.reset();
  last_error_.reset();
  unusable_index_.store(0, std::memory_order_relaxed);
}

void SnapshotScrubber::poll(std::int64_t now_ns) {
  if (index_ == 0 || unusable_index() != 0) return;
  if (!next_step_ns_) next_step_ns_ = now_ns + rest_ns_;
  if (now_ns < *next_step_ns_) return;

  const Result<bool> is_verified = step();
  if (is_verified && !*is_verified) {
    next_step_ns_ = now_ns + step_interval_ns;
    return;
  }

  verifier_.reset();
  next_step_ns_.reset();
  if (is_verified) return last_error_.reset();

  const bool has_failed_before = last_error_.has_value();
  last_error_ = is_verified.error().code;
  if (last_error_ != ErrorCode::corrupt && !has_failed_before) return;

  log(LogLevel::error, "snapshot", "cannot verify the newest snapshot: {}; taking a new one; check the disk",
      is_verified.error().message);
  unusable_index_.store(index_, std::memory_order_relaxed);
}

void SnapshotScrubber::set_aside_if_corrupt(std::uint64_t replacement) {
  if (last_error_ != ErrorCode::corrupt || replacement == index_) return;

  if (const auto renamed = disk_.rename(path(), directory_ + "/" + corrupt_snapshot_name); !renamed)
    log(LogLevel::warning, "snapshot", "cannot set a corrupt snapshot aside: {}", renamed.error().message);
}

Result<bool> SnapshotScrubber::step() {
  if (!verifier_) verifier_.emplace(LOCKSTEP_TRY(SnapshotReader::open(disk_, path(), OpenMode::read_direct)));
  return verifier_->step();
}

}  // namespace lockstep
