// SPDX-License-Identifier: Apache-2.0
#include "backup/store.hpp"

#include <fcntl.h>
#include <fmt/format.h>
#include <sys/mman.h>
#include <sys/sendfile.h>

#include <algorithm>
#include <chrono>
#include <filesystem>
#include <sstream>
#include <thread>

#include "base/child_process.hpp"
#include "base/descriptor.hpp"
#include "base/json_text.hpp"
#include "base/text.hpp"
#include "journal/disk/posix_disk.hpp"
#include "journal/format/directory.hpp"

namespace lockstep {
namespace {

constexpr int rclone_directory_not_found = 3;

std::string contents_of(const Descriptor& file) {
  std::string text(static_cast<std::size_t>(std::max<off_t>(::lseek(file.get(), 0, SEEK_END), 0)), '\0');
  text.resize(static_cast<std::size_t>(std::max<ssize_t>(::pread(file.get(), text.data(), text.size(), 0), 0)));
  return text;
}

/// Returns settings that make rclone give up on a stalled remote. The user's own environment overrides them.
std::vector<std::string> rclone_variables() {
  std::vector<std::string> variables;
  for (const auto& [name, value] : {std::pair("RCLONE_TIMEOUT", "20s"),
                                    {"RCLONE_CONTIMEOUT", "10s"},
                                    {"RCLONE_RETRIES", "1"},
                                    {"RCLONE_LOW_LEVEL_RETRIES", "3"}})
    if (std::getenv(name) == nullptr) variables.push_back(fmt::format("{}={}", name, value));
  return variables;
}

}  // namespace

bool BackupStore::is_remote(const std::string& location) {
  return location.find(':') < location.find('/') && ::access(location.c_str(), F_OK) != 0;
}

std::string BackupStore::path_of(const std::string& name) const {
  return location_ + (location_.ends_with('/') || (is_remote_ && location_.ends_with(':')) ? "" : "/") + name;
}

Result<std::string> BackupStore::rclone(std::vector<std::string> arguments, int input, std::uint64_t bytes) const {
  using namespace std::chrono;
  constexpr std::uint64_t slowest_bytes_per_s = 100'000;
  const auto deadline =
      bytes == 0 ? steady_clock::time_point::max() : steady_clock::now() + seconds(60 + bytes / slowest_bytes_per_s);
  const std::string verb = arguments.front();
  const Descriptor output(::memfd_create("rclone output", MFD_CLOEXEC));
  const Descriptor errors(::memfd_create("rclone errors", MFD_CLOEXEC));
  if (!output.is_open() || !errors.is_open()) return system_failure("create", "a memory file", errno);
  arguments.insert(arguments.begin(), {"rclone", "--quiet"});
  auto child = ChildProcess::start(
      {.file = "rclone",
       .arguments = std::move(arguments),
       .variables = rclone_variables(),
       .descriptors = {{STDIN_FILENO, input}, {STDOUT_FILENO, output.get()}, {STDERR_FILENO, errors.get()}},
       .close_other_descriptors = true,
       .own_process_group = true,
       .reset_signals = true});
  if (!child)
    return fail(ErrorCode::unsupported,
                fmt::format("{} needs rclone: {}; install the package rclone, or write ./ before "
                            "the name of a directory",
                            location_, child.error().message));

  std::optional<ExitStatus> status;
  while (!(status = child->poll())) {
    if (is_cancelled_.load(std::memory_order_relaxed))
      return fail(ErrorCode::io, fmt::format("{}: rclone {} was cancelled", location_, verb));
    if (steady_clock::now() > deadline)
      return fail(ErrorCode::io, fmt::format("{}: rclone {} did not finish in time", location_, verb));
    std::this_thread::sleep_for(milliseconds(5));
  }
  if (status->shell_status() == 0) return contents_of(output);
  if (verb == "lsf" && status->code == rclone_directory_not_found) return "";
  std::string reason = contents_of(errors);
  reason.erase(reason.find_last_not_of('\n') + 1);
  reason.erase(0, reason.size() - std::min<std::size_t>(reason.size(), 600));
  std::ranges::replace(reason, '\n', ' ');
  return fail(ErrorCode::io, fmt::format("{}: rclone {} {}: {}", location_, verb, status->text(), reason));
}

Result<void> BackupStore::rclone_on(const std::vector<std::string>& names, std::vector<std::string> arguments) const {
  const Descriptor input(::memfd_create("rclone input", MFD_CLOEXEC));
  const std::string lines = join(names, "\n") + '\n';
  if (::pwrite(input.get(), lines.data(), lines.size(), 0) != std::ssize(lines))
    return system_failure("write", "a memory file", errno);
  arguments.insert(arguments.begin() + 1, {"--files-from-raw", "-", "--no-traverse", "--transfers", "16", "--"});
  LOCKSTEP_TRY(rclone(std::move(arguments), input.get()));
  return {};
}

Result<std::vector<BackupStore::File>> BackupStore::list() {
  std::vector<File> files;
  if (is_remote_) {
    std::istringstream lines(LOCKSTEP_TRY(rclone(
        {"lsf", "--files-only", "--format", "sp", "--separator", " ", "--", location_}, ChildOptions::null_device)));
    for (std::string size, name; lines >> size && std::getline(lines >> std::ws, name);)
      files.push_back({name, parse_decimal<std::uint64_t>(size).value_or(0)});
    return files;
  }
  if (::access(location_.c_str(), F_OK) != 0 && errno == ENOENT) return files;
  for (const std::string& name : LOCKSTEP_TRY(PosixDisk().list(location_))) {
    std::error_code was_removed;
    const std::uint64_t bytes = std::filesystem::file_size(path_of(name), was_removed);
    if (!was_removed) files.push_back({name, bytes});
  }
  return files;
}

/// Returns true for a remote that is a file system, where an interrupted upload leaves a part of the file. An object
/// store has no rename, but its uploads are atomic.
Result<bool> BackupStore::can_rename() {
  if (renames_.load(std::memory_order_relaxed) == Renames::unknown) {
    const auto about =
        parse_json(LOCKSTEP_TRY(rclone({"backend", "features", "--", location_}, ChildOptions::null_device, 1)));
    const bool renames = about.is_object() && about.value("/Features/Move"_json_pointer, false);
    renames_.store(renames ? Renames::yes : Renames::no, std::memory_order_relaxed);
  }
  return renames_.load(std::memory_order_relaxed) == Renames::yes;
}

Result<void> BackupStore::put(const File& file, int source) {
  if (!is_remote_) return put_in_directory(file, source);
  const bool renames = LOCKSTEP_TRY(can_rename());
  const std::string path = path_of(file.name), first_path = path + std::string(renames ? unfinished_suffix : "");
  ::lseek(source, 0, SEEK_SET);
  LOCKSTEP_TRY(rclone({"rcat", "--size", std::to_string(file.bytes), "--", first_path}, source, file.bytes));
  if (renames) LOCKSTEP_TRY(rclone({"moveto", "--", first_path, path}, ChildOptions::null_device, 1));
  return {};
}

Result<void> BackupStore::put_in_directory(const File& file, int source) const {
  PosixDisk disk;
  if (::access(location_.c_str(), F_OK) != 0) LOCKSTEP_TRY(make_data_directory(disk, location_));
  const std::string path = path_of(file.name), unfinished = path + std::string(unfinished_suffix);
  const auto write = [&]() -> Result<void> {
    const auto target = LOCKSTEP_TRY(OwnedFile::open(disk, unfinished, OpenMode::append));
    ::fcntl(descriptor_of(target.id()), F_SETFL, 0);  // sendfile(2) rejects O_APPEND.
    for (off_t done = 0; std::cmp_less(done, file.bytes);)
      if (::sendfile(descriptor_of(target.id()), source, &done, 1U << 30U) <= 0)
        return system_failure("write", path, errno);
    LOCKSTEP_TRY(disk.sync(target.id()));
    return disk.rename(unfinished, path);
  };
  if (auto written = write(); !written) {
    ::unlink(unfinished.c_str());
    return written;
  }
  return disk.sync_directory(location_);
}

Result<std::string> BackupStore::fetch(const std::vector<std::string>& names, const std::string& scratch) {
  if (!is_remote_) return location_;
  std::error_code ignored;
  std::filesystem::remove_all(scratch, ignored);
  LOCKSTEP_TRY(rclone_on(names, {"copy", location_, scratch}));
  return scratch;
}

Result<void> BackupStore::remove(const std::vector<std::string>& names) {
  if (names.empty()) return {};
  if (is_remote_) return rclone_on(names, {"delete", location_});
  for (const std::string& name : names)
    if (::unlink(path_of(name).c_str()) != 0 && errno != ENOENT) return system_failure("remove", path_of(name), errno);
  return {};
}

}  // namespace lockstep
