// SPDX-License-Identifier: Apache-2.0
#include "base/error.hpp"

#include <fmt/format.h>

#include <cerrno>
#include <cstring>

namespace lockstep {
namespace {

struct ErrnoMapping {
  int error;
  ErrorCode code;
  const char* remedy;  ///< Follows "OPERATION OBJECT: ERRNO (DESCRIPTION); ".
};

constexpr ErrnoMapping errno_mappings[] = {
    {ENOSPC, ErrorCode::full, "free space on that file system"},
    {EDQUOT, ErrorCode::full, "raise the disk quota"},
    {EFBIG, ErrorCode::full, "raise the file size limit (ulimit -f)"},
    {EMFILE, ErrorCode::full, "raise the file descriptor limit of the process (ulimit -n)"},
    {ENFILE, ErrorCode::full, "raise the file descriptor limit of the host (fs.file-max)"},
    {ENOMEM, ErrorCode::full, "free memory, or raise the locked-memory limit (ulimit -l)"},
    {EADDRINUSE, ErrorCode::busy, "another process is listening on this address; choose another port"},
    {EADDRNOTAVAIL, ErrorCode::unsupported, "choose an address assigned to this host, or wait until it has this one"},
    {EWOULDBLOCK, ErrorCode::busy, "in use by another process"},
    {EBUSY, ErrorCode::busy, "the resource is in use"},
    {EACCES, ErrorCode::io, "check owner and permissions"},
    {EPERM, ErrorCode::io, "check the privileges of this process"},
    {EROFS, ErrorCode::io, "the file system is mounted read-only"},
    {EOPNOTSUPP, ErrorCode::unsupported, "not supported by this file system or kernel"},
    {ENOSYS, ErrorCode::unsupported, "not supported by this kernel, or blocked by a sandbox"},
    {EIO, ErrorCode::io, "the device failed; see the kernel log"},
};

}  // namespace

Error::Error(ErrorCode kind, std::string text) : code(kind), message(std::move(text)) {}
Error::Error(const Error& other) = default;
Error::Error(Error&& other) noexcept = default;
Error& Error::operator=(const Error& other) = default;
Error& Error::operator=(Error&& other) noexcept = default;
Error::~Error() = default;

std::unexpected<Error> fail(ErrorCode code, std::string message) {
  return std::unexpected(Error(code, std::move(message)));
}

std::unexpected<Error> fail(ErrorCode code, const char* message) {
  return fail(code, std::string(message));
}

std::string errno_text(int error) {
  const char* name = strerrorname_np(error);
  const char* description = strerrordesc_np(error);
  if (name == nullptr || description == nullptr) return fmt::format("errno {}", error);
  return fmt::format("{} ({})", name, description);
}

Error system_error(std::string_view operation, std::string_view object, int error) {
  for (const ErrnoMapping& mapping : errno_mappings) {
    if (mapping.error != error) continue;
    return {mapping.code, fmt::format("{} {}: {}; {}", operation, object, errno_text(error), mapping.remedy)};
  }
  return {ErrorCode::io, fmt::format("{} {}: {}", operation, object, errno_text(error))};
}

std::unexpected<Error> system_failure(std::string_view operation, std::string_view object, int error) {
  return std::unexpected(system_error(operation, object, error));
}

int errno_of(ErrorCode code) {
  switch (code) {
    case ErrorCode::full:
      return ENOSPC;
    case ErrorCode::busy:
      return EBUSY;
    case ErrorCode::unsupported:
      return EOPNOTSUPP;
    case ErrorCode::usage:
      return EINVAL;
    default:
      return EIO;
  }
}

}  // namespace lockstep
