// SPDX-License-Identifier: Apache-2.0
#include "backup/store.hpp"

#include <fcntl.h>
#include <fmt/format.h>
#include <sys/mman.h>
#include <sys/sendfile.h>
#include <sys/stat.h>

#include <algorithm>
#include <atomic>
#include <chrono>
#include <filesystem>
#include <fstream>
#include <sstream>
#include <thread>

#include "base/child_process.hpp"
#include "base/descriptor.hpp"
#include "base/json_text.hpp"
#include "base/text.hpp"
#include "journal/disk/posix_disk.hpp"
#include "journal/format/directory.hpp"
#include "replay/core/position.hpp"

namespace lockstep {
namespace {

class DirectoryStore final : public BackupStore {
 public:
  explicit DirectoryStore(std::string location) : BackupStore(std::move(location)) {}

  Result<std::vector<File>> list() override {
    std::vector<File> files;
    if (::access(location().c_str(), F_OK) != 0 && errno == ENOENT) return files;
    for (const std::string& name : LOCKSTEP_TRY(PosixDisk().list(location()))) {
      struct stat file{};
      if (::stat(path_of(name).c_str(), &file) != 0 || !S_ISREG(file.st_mode)) continue;
      files.push_back(
          {name, static_cast<std::uint64_t>(file.st_size), file.st_mtim.tv_sec * 1'000'000'000 + file.st_mtim.tv_nsec});
    }
    return files;
  }

  Result<void> put(const File& file, int source) override {
    PosixDisk disk;
    if (::access(location().c_str(), F_OK) != 0) LOCKSTEP_TRY(make_data_directory(disk, location()));
    const std::string path = path_of(file.name);
    const std::string unfinished = path + std::string(unfinished_suffix);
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
    return disk.sync_directory(location());
  }

  Result<std::string> fetch(const std::vector<std::string>&, const std::string&) override { return location(); }

  Result<void> remove(const std::vector<std::string>& names) override {
    for (const std::string& name : names)
      if (::unlink(path_of(name).c_str()) != 0 && errno != ENOENT)
        return system_failure("remove", path_of(name), errno);
    return {};
  }
};

std::string contents_of(const Descriptor& file) {
  std::string text(static_cast<std::size_t>(std::max<off_t>(::lseek(file.get(), 0, SEEK_END), 0)), '\0');
  text.resize(static_cast<std::size_t>(std::max<ssize_t>(::pread(file.get(), text.data(), text.size(), 0), 0)));
  return text;
}

/// Returns the settings of rclone for the command `verb`. The user's own environment overrides all but the time zone.
std::vector<std::string> rclone_variables(std::string_view verb) {
  std::vector<std::pair<const char*, const char*>> defaults{{"RCLONE_TIMEOUT", "20s"},
                                                            {"RCLONE_CONTIMEOUT", "10s"},
                                                            {"RCLONE_RETRIES", "1"},
                                                            {"RCLONE_LOW_LEVEL_RETRIES", "3"},
                                                            {"RCLONE_USE_SERVER_MODTIME", "true"}};
  // rclone would try to create the bucket before each upload, and fail if the credential may not do that.
  for (const char* name : {"RCLONE_S3_NO_CHECK_BUCKET", "RCLONE_GCS_NO_CHECK_BUCKET",
                           "RCLONE_AZUREBLOB_NO_CHECK_CONTAINER", "RCLONE_OOS_NO_CHECK_BUCKET"})
    if (verb != "mkdir") defaults.emplace_back(name, "true");
  std::vector<std::string> variables{"TZ=UTC"};
  for (const auto& [name, value] : defaults)
    if (std::getenv(name) == nullptr) variables.push_back(fmt::format("{}={}", name, value));
  return variables;
}

/// Returns how many bytes a process has read and written, including those of its sockets. See proc_pid_io(5).
std::optional<std::uint64_t> transferred_bytes(pid_t pid) {
  std::ifstream file(fmt::format("/proc/{}/io", pid));
  std::string name;
  std::uint64_t read = 0;
  std::uint64_t written = 0;
  return file >> name >> read >> name >> written ? std::optional(read + written) : std::nullopt;
}

/// Waits for a process. Returns nullopt if it stalls, which rclone's own timeouts do not detect for every remote.
std::optional<ExitStatus> await_progress(ChildProcess& child) {
  using namespace std::chrono;
  constexpr seconds period{120};
  constexpr std::uint64_t min_bytes = 64U << 10U;
  std::uint64_t bytes_before = 0;
  for (auto check_at = steady_clock::now() + period;; std::this_thread::sleep_for(milliseconds(5))) {
    if (const auto status = child.poll()) return status;
    if (steady_clock::now() < check_at) continue;
    const auto bytes = transferred_bytes(child.pid());
    if (bytes && *bytes < bytes_before + min_bytes) return std::nullopt;
    bytes_before = bytes.value_or(0);
    check_at = steady_clock::now() + period;
  }
}

class RcloneStore final : public BackupStore {
 public:
  explicit RcloneStore(std::string location) : BackupStore(std::move(location)) {}

  Result<std::vector<File>> list() override {
    std::istringstream lines(
        LOCKSTEP_TRY(rclone({"lsf", "--files-only", "--format", "stp", "--separator", " ", "--", location()})));
    std::vector<File> files;
    for (std::string size, date, time, name; lines >> size >> date >> time && std::getline(lines >> std::ws, name);)
      files.push_back(
          {name, parse_decimal<std::uint64_t>(size).value_or(0), parse_timestamp(date + 'T' + time).value_or(0)});
    return files;
  }

  Result<void> put(const File& file, int source) override {
    if (is_missing_.load(std::memory_order_relaxed)) static_cast<void>(rclone({"mkdir", "--", location()}));
    const bool renames = LOCKSTEP_TRY(can_rename());
    const std::string path = path_of(file.name);
    const std::string first_path = path + std::string(renames ? unfinished_suffix : "");
    ::lseek(source, 0, SEEK_SET);
    LOCKSTEP_TRY(rclone({"rcat", "--size", std::to_string(file.bytes), "--", first_path}, source));
    if (renames) LOCKSTEP_TRY(rclone({"moveto", "--", first_path, path}));
    is_missing_.store(false, std::memory_order_relaxed);
    return {};
  }

  Result<std::string> fetch(const std::vector<std::string>& names, const std::string& scratch) override {
    std::error_code ignored;
    std::filesystem::remove_all(scratch, ignored);
    LOCKSTEP_TRY(rclone_on(names, {"copy", location(), scratch}));
    return scratch;
  }

  Result<void> remove(const std::vector<std::string>& names) override {
    return names.empty() ? Result<void>() : rclone_on(names, {"delete", location()});
  }

 private:
  enum class Renames { unknown, yes, no };

  /// Returns the standard output.
  Result<std::string> rclone(std::vector<std::string> arguments, int input = ChildOptions::null_device) {
    constexpr int directory_not_found = 3;
    const std::string verb = arguments.front();
    const Descriptor output(::memfd_create("rclone output", MFD_CLOEXEC));
    const Descriptor errors(::memfd_create("rclone errors", MFD_CLOEXEC));
    if (!output.is_open() || !errors.is_open()) return system_failure("create", "a memory file", errno);
    arguments.insert(arguments.begin(), {"rclone", "--quiet"});
    auto child = ChildProcess::start(
        {.file = "rclone",
         .arguments = std::move(arguments),
         .variables = rclone_variables(verb),
         .descriptors = {{STDIN_FILENO, input}, {STDOUT_FILENO, output.get()}, {STDERR_FILENO, errors.get()}},
         .close_other_descriptors = true,
         .own_process_group = true,
         .reset_signals = true});
    if (!child)
      return fail(ErrorCode::unsupported,
                  fmt::format("{} needs rclone: {}; install the package rclone, or write ./ before "
                              "the name of a directory",
                              location(), child.error().message));

    const std::optional<ExitStatus> status = await_progress(*child);
    if (!status) return fail(ErrorCode::io, fmt::format("{}: rclone {} has stalled", location(), verb));
    if (status->shell_status() == 0) return contents_of(output);
    if (verb == "lsf" && status->code == directory_not_found) {
      is_missing_.store(true, std::memory_order_relaxed);
      return "";
    }
    std::string reason = contents_of(errors);
    reason.erase(reason.find_last_not_of('\n') + 1);
    reason.erase(0, reason.size() - std::min<std::size_t>(reason.size(), 600));
    std::ranges::replace(reason, '\n', ' ');
    return fail(ErrorCode::io, fmt::format("{}: rclone {} {}: {}", location(), verb, status->text(), reason));
  }

  Result<void> rclone_on(const std::vector<std::string>& names, std::vector<std::string> arguments) {
    const Descriptor input(::memfd_create("rclone input", MFD_CLOEXEC));
    const std::string lines = join(names, "\n") + '\n';
    if (::pwrite(input.get(), lines.data(), lines.size(), 0) != std::ssize(lines))
      return system_failure("write", "a memory file", errno);
    arguments.insert(arguments.begin() + 1, {"--files-from-raw", "-", "--no-traverse", "--transfers", "16", "--"});
    LOCKSTEP_TRY(rclone(std::move(arguments), input.get()));
    return {};
  }

  /// Returns true for a remote that is a file system, where an interrupted upload leaves a part of the file. An object
  /// store has no rename, but its uploads are atomic.
  Result<bool> can_rename() {
    if (renames_.load(std::memory_order_relaxed) == Renames::unknown) {
      const auto about = parse_json(LOCKSTEP_TRY(rclone({"backend", "features", "--", location()})));
      const bool renames = about.is_object() && about.value("/Features/Move"_json_pointer, false);
      renames_.store(renames ? Renames::yes : Renames::no, std::memory_order_relaxed);
    }
    return renames_.load(std::memory_order_relaxed) == Renames::yes;
  }

  // Relaxed: they publish no other data.
  std::atomic<Renames> renames_ = Renames::unknown;
  std::atomic<bool> is_missing_ = false;  // The last listing found no bucket or directory.
};

}  // namespace

std::unique_ptr<BackupStore> BackupStore::at(const std::string& location) {
  if (is_remote(location)) return std::make_unique<RcloneStore>(location);
  return std::make_unique<DirectoryStore>(location);
}

bool BackupStore::is_remote(const std::string& location) {
  return location.find(':') < location.find('/') && ::access(location.c_str(), F_OK) != 0;
}

std::string BackupStore::path_of(const std::string& name) const {
  const bool has_separator = location_.ends_with('/') || (location_.ends_with(':') && is_remote(location_));
  return location_ + (has_separator ? "" : "/") + name;
}

}  // namespace lockstep
