// SPDX-License-Identifier: Apache-2.0
#include "runtime/io/text_files.hpp"

#include <fcntl.h>
#include <fmt/format.h>
#include <sys/stat.h>

#include <cerrno>
#include <charconv>
#include <fstream>

#include "base/descriptor.hpp"
#include "base/error.hpp"

namespace lockstep::io {

Result<std::string> read_private_file(std::string_view what, const std::string& path) {
  constexpr std::size_t limit_bytes = 64U << 10U;
  const auto reject = [&](int error) {
    return fail(ErrorCode::usage, fmt::format("cannot read {} {}: {}", what, path, errno_text(error)));
  };
  const Descriptor file(::open(path.c_str(), O_RDONLY | O_CLOEXEC));
  struct stat about{};
  if (!file.is_open() || ::fstat(file.get(), &about) != 0) return reject(errno);
  // Allow group read access to a file that root owns, because Kubernetes and systemd pass secrets to a service that
  // way.
  const mode_t granted = about.st_uid == 0 && ::geteuid() != 0 ? S_IRGRP : 0;
  if ((about.st_mode & (S_IRWXG | S_IRWXO) & ~granted) != 0)
    return fail(ErrorCode::usage, fmt::format("{} {} is accessible to other users; run `chmod 600` on it", what, path));
  std::string text(limit_bytes + 1, '\0');
  std::size_t got = 0;
  while (got < text.size()) {
    const ssize_t part = ::read(file.get(), text.data() + got, text.size() - got);
    if (part < 0 && errno == EINTR) continue;
    if (part < 0) return reject(errno);
    if (part == 0) break;
    got += static_cast<std::size_t>(part);
  }
  if (got > limit_bytes)
    return fail(ErrorCode::usage,
                fmt::format("{} {} is longer than {} bytes; check the path", what, path, limit_bytes));
  text.resize(got);
  return text;
}

namespace {

std::optional<std::int64_t> number_at_start(const std::optional<std::string>& text) {
  if (!text) return {};
  std::int64_t value = 0;
  const auto [end, error] = std::from_chars(text->data(), text->data() + text->size(), value);
  if (error != std::errc()) return {};
  return value;
}

}  // namespace

std::optional<std::string> line_of(const std::string& path) {
  std::ifstream file(path);
  std::string line;
  if (!std::getline(file, line)) return {};
  return line;
}

std::optional<std::int64_t> number_in(const std::string& path) {
  return number_at_start(line_of(path));
}

std::optional<std::string> field_in(const std::string& path, const std::string& name) {
  std::ifstream file(path);
  for (std::string line; std::getline(file, line);) {
    if (!line.starts_with(name + ':')) continue;
    const std::size_t value = line.find_first_not_of(" \t", name.size() + 1);
    return value == std::string::npos ? std::string() : line.substr(value);
  }
  return {};
}

std::optional<std::int64_t> status_field(const std::string& name) {
  return number_at_start(field_in("/proc/self/status", name));
}

}  // namespace lockstep::io
