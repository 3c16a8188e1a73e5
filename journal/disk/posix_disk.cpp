// SPDX-License-Identifier: Apache-2.0
#include "journal/disk/posix_disk.hpp"

#include <fcntl.h>
#include <sys/file.h>
#include <sys/mman.h>
#include <sys/stat.h>
#include <sys/statvfs.h>
#include <sys/uio.h>
#include <unistd.h>

#include <algorithm>
#include <cerrno>
#include <filesystem>

#include "base/descriptor.hpp"
#include "base/error.hpp"
#include "base/log.hpp"

namespace lockstep {
namespace {

constexpr std::size_t zero_block_bytes = std::size_t{1} << 20;
// Source of zeros, never modified. It is non-const so that it goes into .bss and does not enlarge the executable.
alignas(4096) std::byte zero_block[zero_block_bytes];

/// Returns the path of an open file, for error messages.
std::string name_of(FileId file) {
  std::error_code ignored;
  const auto link = fmt::format("/proc/self/fd/{}", descriptor_of(file));
  const auto path = std::filesystem::read_symlink(link, ignored);
  return ignored ? fmt::format("descriptor {}", descriptor_of(file)) : path.string();
}

std::unexpected<Error> failure(std::string_view operation, FileId file) {
  const int error = errno;
  return system_failure(operation, name_of(file), error);
}

int flags_of(OpenMode mode) {
  switch (mode) {
    case OpenMode::read:
      return O_RDONLY | O_CLOEXEC;
    case OpenMode::read_direct:
      return O_RDONLY | O_DIRECT | O_CLOEXEC;
    case OpenMode::write_direct:
      return O_RDWR | O_DIRECT | O_CLOEXEC;
    case OpenMode::create_direct:
      return O_RDWR | O_DIRECT | O_CREAT | O_EXCL | O_CLOEXEC;
    case OpenMode::create:
      return O_RDWR | O_CREAT | O_EXCL | O_CLOEXEC;
    case OpenMode::append:
      return O_RDWR | O_APPEND | O_CREAT | O_CLOEXEC;
  }
  return O_RDONLY | O_CLOEXEC;
}

constexpr mode_t file_permissions = 0640;

template <class Attempt>
auto retry_on_eintr(Attempt attempt) {
  auto result = attempt();
  while (result < 0 && errno == EINTR) result = attempt();
  return result;
}

/// When running as root (for example during a repair), changes the owner of a new file to the owner of its directory,
/// so that the node can open the file later. Uses `fd`, because `path` may refer to another file by now.
void inherit_directory_owner(int fd, const std::string& path) {
  if (::geteuid() != 0) return;
  const std::string parent = std::filesystem::path(path).parent_path().string();
  struct stat directory{};
  if (::stat(parent.empty() ? "." : parent.c_str(), &directory) != 0 || directory.st_uid == 0) return;
  if (::fchown(fd, directory.st_uid, directory.st_gid) != 0)
    log(LogLevel::warning, "disk", "cannot change the owner of {} from root to the owner of its directory", path);
}

}  // namespace

Result<FileId> PosixFiles::open(const std::string& path, OpenMode mode) {
  const int flags = flags_of(mode);
  const auto attempt = [&](int how) {
    return retry_on_eintr([&] { return ::open(path.c_str(), how, file_permissions); });
  };
  const bool makes = (flags & O_CREAT) != 0;
  int fd = attempt(makes ? flags | O_EXCL : flags);
  bool is_new = makes;
  if (fd < 0 && errno == EEXIST && (flags & O_EXCL) == 0) {
    fd = attempt(flags);
    is_new = false;
  }
  if (fd < 0 && errno == EINVAL && (flags & O_DIRECT) != 0) {
    // tmpfs before Linux 6.5 and some FUSE file systems create the file and then reject O_DIRECT. Buffered I/O is a
    // safe fallback, because durability relies on fdatasync. The writer of a directory reports that for its readers.
    fd = attempt((flags & ~(O_DIRECT | O_EXCL)) | (makes ? O_NOFOLLOW : 0));
    if (fd >= 0 && mode != OpenMode::read_direct)
      log(LogLevel::warning, "disk", "{}: the file system does not support O_DIRECT; writing through the page cache",
          path);
  }
  if (fd < 0) return system_failure("open", path, errno);
  if (is_new) inherit_directory_owner(fd, path);
  return FileId{fd};
}

Result<std::uint64_t> PosixFiles::size(FileId file) {
  struct stat status{};
  if (::fstat(descriptor_of(file), &status) != 0) return failure("fstat", file);
  return static_cast<std::uint64_t>(status.st_size);
}

Result<std::size_t> PosixFiles::read(FileId file, std::uint64_t offset, std::span<std::byte> into) {
  std::size_t done = 0;
  while (done < into.size()) {
    const ssize_t got = retry_on_eintr([&] {
      return ::pread(descriptor_of(file), into.data() + done, into.size() - done, static_cast<off_t>(offset + done));
    });
    if (got < 0) return failure(fmt::format("read at {} of", offset + done), file);
    if (got == 0) break;
    done += static_cast<std::size_t>(got);
  }
  return done;
}

Result<void> PosixFiles::write(FileId file, std::uint64_t offset, std::span<const std::byte> bytes) {
  std::size_t done = 0;
  while (done < bytes.size()) {
    const ssize_t put = retry_on_eintr([&] {
      return ::pwrite(descriptor_of(file), bytes.data() + done, bytes.size() - done, static_cast<off_t>(offset + done));
    });
    if (put < 0) return failure(fmt::format("write at offset {} of", offset + done), file);
    if (put == 0)
      return fail(ErrorCode::io,
                  fmt::format("write at offset {} of {}: no bytes were written", offset + done, name_of(file)));
    done += static_cast<std::size_t>(put);
  }
  return {};
}

Result<void> PosixFiles::sync(FileId file) {
  if (::fdatasync(descriptor_of(file)) != 0) return failure("fdatasync", file);
  return {};
}

Result<void> PosixFiles::sync_directory(const std::string& path) {
  const Descriptor directory(::open(path.c_str(), O_RDONLY | O_DIRECTORY | O_CLOEXEC));
  if (!directory.is_open()) return system_failure("open directory", path, errno);
  if (::fsync(directory.get()) != 0) return system_failure("fsync directory", path, errno);
  return {};
}

Result<void> PosixFiles::allocate(FileId file, std::uint64_t bytes) {
  const int reserved =
      retry_on_eintr([&] { return ::fallocate(descriptor_of(file), 0, 0, static_cast<off_t>(bytes)); });
  if (reserved == 0) return {};
  return errno == EOPNOTSUPP ? write_zeros(file, 0, bytes) : failure(fmt::format("reserve {} bytes of", bytes), file);
}

Result<void> PosixFiles::write_zeros(FileId file, std::uint64_t offset, std::uint64_t bytes) {
  for (std::uint64_t done = 0; done < bytes; done += zero_block_bytes) {
    const std::size_t piece = std::min<std::uint64_t>(zero_block_bytes, bytes - done);
    LOCKSTEP_TRY(write(file, offset + done, {zero_block, piece}));
  }
  return {};
}

void PosixFiles::drop_cache(FileId file) {
  ::posix_fadvise(descriptor_of(file), 0, 0, POSIX_FADV_DONTNEED);
}

Result<std::uint64_t> PosixFiles::data_end(FileId file) {
  drop_cache(file);  // The cached pages of an unwritten range count as data.
  for (off_t end = 0; end >= 0;) {
    const off_t data = ::lseek(descriptor_of(file), end, SEEK_DATA);
    if (data < 0 && errno == ENXIO) return static_cast<std::uint64_t>(end);
    if (data < 0) break;
    end = ::lseek(descriptor_of(file), data, SEEK_HOLE);
  }
  return size(file);
}

Result<void> PosixFiles::truncate(FileId file, std::uint64_t bytes) {
  const int done = retry_on_eintr([&] { return ::ftruncate(descriptor_of(file), static_cast<off_t>(bytes)); });
  if (done != 0) return failure(fmt::format("truncate to {}", bytes), file);
  return {};
}

Result<void> PosixFiles::rename(const std::string& from, const std::string& to) {
  if (::rename(from.c_str(), to.c_str()) != 0) return system_failure("rename", from + " to " + to, errno);
  return {};
}

Result<void> PosixFiles::remove(const std::string& path) {
  if (::remove(path.c_str()) != 0) return system_failure("remove", path, errno);
  return {};
}

Result<void> PosixFiles::make_directory(const std::string& path) {
  std::error_code error;
  const bool is_new = std::filesystem::create_directories(path, error);
  if (error) return system_failure("make directory", path, error.value());
  const Descriptor made(is_new ? ::open(path.c_str(), O_RDONLY | O_DIRECTORY | O_NOFOLLOW | O_CLOEXEC) : -1);
  if (made.is_open()) inherit_directory_owner(made.get(), path);
  return {};
}

Result<std::vector<std::string>> PosixFiles::list(const std::string& path) {
  std::error_code error;
  std::vector<std::string> names;
  std::filesystem::directory_iterator entry(path, error);
  for (; !error && entry != std::filesystem::directory_iterator(); entry.increment(error))
    names.push_back(entry->path().filename().string());
  if (error) return system_failure("list", path, error.value());
  std::erase(names, "lost+found");  // Lets a freshly formatted volume count as an empty directory.
  std::ranges::sort(names);
  return names;
}

Result<std::shared_ptr<std::byte[]>> PosixFiles::map_shared(const std::string& path, std::size_t bytes) {
  const Descriptor file(retry_on_eintr(
      [&] { return ::open(path.c_str(), O_RDWR | O_CREAT | O_NOFOLLOW | O_CLOEXEC, file_permissions); }));
  if (!file.is_open()) return system_failure("open", path, errno);
  struct stat status{};
  if (::fstat(file.get(), &status) != 0) return system_failure("fstat", path, errno);
  if (static_cast<std::size_t>(status.st_size) != bytes &&
      (::ftruncate(file.get(), 0) != 0 || ::ftruncate(file.get(), static_cast<off_t>(bytes)) != 0))
    return system_failure("size", path, errno);
  // Allocate now: storing into a sparse mapping raises SIGBUS if the disk is full.
  int error = EINTR;
  while (error == EINTR) error = ::posix_fallocate(file.get(), 0, static_cast<off_t>(bytes));
  if (error != 0) return system_failure(fmt::format("reserve {} bytes of", bytes), path, error);
  void* const memory = ::mmap(nullptr, bytes, PROT_READ | PROT_WRITE, MAP_SHARED, file.get(), 0);
  if (memory == MAP_FAILED) return system_failure("map", path, errno);
  return std::shared_ptr<std::byte[]>(static_cast<std::byte*>(memory), [bytes](std::byte* at) { ::munmap(at, bytes); });
}

Result<void> PosixFiles::lock(FileId file) {
  const int done = retry_on_eintr([&] { return ::flock(descriptor_of(file), LOCK_EX | LOCK_NB); });
  if (done != 0) return failure("lock", file);
  return {};
}

std::uint64_t PosixFiles::available_bytes(const std::string& directory) {
  struct statvfs space{};
  if (::statvfs(directory.c_str(), &space) != 0 || space.f_blocks == 0) return UINT64_MAX;
  return std::uint64_t{space.f_bavail} * space.f_frsize;
}

Result<std::optional<FileIdentity>> PosixFiles::identify(const std::string& path) {
  struct stat about{};
  if (::stat(path.c_str(), &about) == 0) return FileIdentity{about.st_dev, about.st_ino};
  if (errno == ENOENT || errno == ENOTDIR || errno == ESTALE) return std::nullopt;
  return system_failure("identify", path, errno);
}

Result<FileId> PosixFiles::open_directory(const std::string& path) {
  const int fd = ::open(path.c_str(), O_RDONLY | O_DIRECTORY | O_CLOEXEC);
  if (fd < 0) return system_failure("open directory", path, errno);
  return FileId{fd};
}

PosixDisk::~PosixDisk() {
  for (const FileId file : open_) ::close(descriptor_of(file));
}

Result<FileId> PosixDisk::remember(Result<FileId> opened) {
  const std::lock_guard guard(mutex_);
  if (opened) open_.insert(*opened);
  return opened;
}

Result<FileId> PosixDisk::open(const std::string& path, OpenMode mode) {
  return remember(PosixFiles::open(path, mode));
}

Result<FileId> PosixDisk::open_directory(const std::string& path) {
  return remember(PosixFiles::open_directory(path));
}

void PosixDisk::close(FileId file) {
  {
    const std::lock_guard guard(mutex_);
    open_.erase(file);
  }
  ::close(descriptor_of(file));
}

void PosixDisk::submit_write(FileId file, std::uint64_t offset, std::span<const iovec> pieces, std::uint64_t token,
                             WriteMode mode) {
  ssize_t put = -1;
  do {
    put = ::pwritev2(descriptor_of(file), pieces.data(), static_cast<int>(pieces.size()), static_cast<off_t>(offset),
                     write_flags_of(mode));
  } while (put < 0 && errno == EINTR);
  done_.push_back({token, put < 0 ? -errno : put});
}

void PosixDisk::submit_sync(FileId file, std::uint64_t token) {
  done_.push_back({token, ::fdatasync(descriptor_of(file)) == 0 ? 0 : -errno});
}

void PosixDisk::submit_background(std::function<Result<void>(Disk&)> work, std::uint64_t token) {
  const Result<void> done = work(*this);
  done_.push_back({token, done ? 0 : -errno_of(done.error().code)});
}

std::span<const DiskCompletion> PosixDisk::poll() {
  reported_.swap(done_);
  done_.clear();
  return reported_;
}

}  // namespace lockstep
