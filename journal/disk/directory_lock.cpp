// SPDX-License-Identifier: Apache-2.0
#include "journal/disk/directory_lock.hpp"

#include <fmt/format.h>

#include <chrono>
#include <thread>

namespace lockstep {
namespace {

constexpr int lock_attempts = 5;
constexpr auto lock_wait = std::chrono::milliseconds(50);

}  // namespace

Result<DirectoryLock> DirectoryLock::take(Disk& disk, const std::string& directory) {
  auto file = LOCKSTEP_TRY(disk.open_directory(directory));
  DirectoryLock lock(disk, file);
  LOCKSTEP_TRY(lock_with_retry(disk, file, directory_busy_message(directory)));
  return lock;
}

Result<void> lock_with_retry(Disk& disk, FileId file, const std::string& busy_message) {
  Result<void> locked = disk.lock(file);
  for (int attempt = 1; attempt < lock_attempts && !locked && locked.error().code == ErrorCode::busy; ++attempt) {
    std::this_thread::sleep_for(lock_wait);
    locked = disk.lock(file);
  }
  if (!locked && locked.error().code == ErrorCode::busy) return fail(ErrorCode::busy, busy_message);
  return locked;
}

std::string directory_busy_message(const std::string& directory) {
  return fmt::format("another process is using {}; stop it or use another directory", directory);
}

}  // namespace lockstep
