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
#include <nlohmann/json.hpp>
#include <sstream>
#include <thread>

#include "backup/rclone_process.hpp"
#include "backup/rclone_server.hpp"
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
  // The name of an upload is almost always new, so rclone need not look for an older file.
  if (verb == "rcd") defaults.emplace_back("RCLONE_NO_CHECK_DEST", "true");
  std::vector<std::string> variables{"TZ=UTC"};
  for (const auto& [name, value] : defaults)
    if (std::getenv(name) == nullptr) variables.push_back(fmt::format("{}={}", name, value));
  return variables;
}

/// Waits for a process. Returns nullopt if it stalls.
std::optional<ExitStatus> await_progress(ChildProcess& child) {
  for (StallDetector stalls(child.pid()); !stalls.has_stalled();) {
    if (const auto status = child.poll()) return status;
    std::this_thread::sleep_for(std::chrono::milliseconds(5));
  }
  return std::nullopt;
}

/// Uploads are frequent, so one process serves them all. Any other operation starts its own.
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
    const std::string first_name = file.name + std::string(renames ? unfinished_suffix : "");

    const std::string open_files = fmt::format(":local,copy_links:/proc/{}/fd", ::getpid());
    LOCKSTEP_TRY(transfer("operations/copyfile", open_files, std::to_string(source), first_name));
    if (renames) LOCKSTEP_TRY(rename(first_name, file.name));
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

  [[nodiscard]] std::unexpected<Error> with_location(const Error& error) const {
    return fail(error.code, fmt::format("{}: {}", location(), error.message));
  }

  /// Copies or moves the file `name` of the remote `from` to this location.
  Result<void> transfer(const char* command, const std::string& from, const std::string& name,
                        const std::string& new_name) {
    const auto done =
        server_.call(command, {{"srcFs", from}, {"srcRemote", name}, {"dstFs", location()}, {"dstRemote", new_name}});
    if (!done) return with_location(done.error());
    return {};
  }

  /// The server does not look for an older file, and some remotes refuse to replace one. Such a file exists if an
  /// earlier attempt has succeeded without a reply. A process of its own does look, so it takes over after a failure.
  Result<void> rename(const std::string& name, const std::string& new_name) {
    if (transfer("operations/movefile", location(), name, new_name)) return {};

    LOCKSTEP_TRY(rclone({"moveto", "--", path_of(name), path_of(new_name)}));
    return {};
  }

  /// Returns the standard output.
  Result<std::string> rclone(std::vector<std::string> arguments, int input = ChildOptions::null_device) {
    constexpr int directory_not_found = 3;
    const std::string verb = arguments.front();
    arguments.insert(arguments.begin(), "--quiet");
    auto process = RcloneProcess::start(std::move(arguments), rclone_variables(verb), input);
    if (!process) return with_location(process.error());

    const std::optional<ExitStatus> status = await_progress(process->child);
    if (!status) return fail(ErrorCode::io, fmt::format("{}: rclone {} has stalled", location(), verb));
    if (status->shell_status() == 0) return process->output();
    if (verb == "lsf" && status->code == directory_not_found) {
      is_missing_.store(true, std::memory_order_relaxed);
      return "";
    }
    return fail(ErrorCode::io,
                fmt::format("{}: rclone {} {}: {}", location(), verb, status->text(), process->last_errors()));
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

  RcloneServer server_{rclone_variables("rcd")};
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
