// SPDX-License-Identifier: Apache-2.0
#include "runtime/authentication/credentials_file.hpp"

#include <fcntl.h>
#include <fmt/format.h>
#include <fmt/ranges.h>
#include <openssl/sha.h>
#include <sys/stat.h>

#include <algorithm>
#include <cerrno>
#include <cstdio>
#include <filesystem>
#include <sstream>
#include <unordered_set>

#include "base/descriptor.hpp"
#include "base/error.hpp"
#include "base/text.hpp"
#include "base/text_file.hpp"
#include "lockstep/detail/assert.hpp"

namespace lockstep {
namespace {

bool is_credential_id(std::string_view id) {
  const std::string_view hash = id.substr(id.find(':') + 1);
  return (id.starts_with("token:") || id.starts_with("certificate:")) && hash.size() == 64 &&
         hash.find_first_not_of("0123456789abcdef") == std::string_view::npos;
}

/// Reads a file that decides who may use the node.
Result<std::string> read_access_file(const std::string& path, std::string_view kind, off_t max_mib,
                                     std::string_view how_to_create) {
  const auto reject = [&](std::string_view why) {
    return fail(ErrorCode::usage, fmt::format("cannot use the {} file {}: {}", kind, path, why));
  };
  const Descriptor file(::open(path.c_str(), O_RDONLY | O_NONBLOCK | O_CLOEXEC));
  struct stat about{};
  if (!file.is_open() || ::fstat(file.get(), &about) != 0)
    return reject(errno == ENOENT ? fmt::format("it does not exist; {}", how_to_create) : errno_text(errno));
  if (!S_ISREG(about.st_mode) || about.st_size > max_mib << 20)
    return reject(fmt::format("it must be a regular file of at most {} MiB", max_mib));
  if ((about.st_mode & S_IWOTH) != 0) return reject("all users can write to it; run `chmod o-w` on it");
  std::string text(static_cast<std::size_t>(about.st_size), '\0');
  const ssize_t got = ::read(file.get(), text.data(), text.size());
  if (got != about.st_size) return reject(got < 0 ? errno_text(errno) : "it changed during the read");
  return text;
}

Result<void> sync_path(const std::string& path) {
  const Descriptor file(::open(path.c_str(), O_RDONLY | O_CLOEXEC));
  if (!file.is_open() || ::fsync(file.get()) != 0) return system_failure("sync", path, errno);
  return {};
}

}  // namespace

std::array<unsigned char, 32> sha256(std::string_view bytes) {
  std::array<unsigned char, 32> hash{};
  const auto* const done = SHA256(reinterpret_cast<const unsigned char*>(bytes.data()), bytes.size(), hash.data());
  LOCKSTEP_ASSERT(done != nullptr, "OpenSSL must support SHA-256");
  return hash;
}

std::string token_id(std::string_view token) {
  return fmt::format("token:{}", hex_bytes(sha256(token)));
}

std::string certificate_id(std::string_view der) {
  return fmt::format("certificate:{}", hex_bytes(sha256(der)));
}

Result<std::string> read_credentials_file(const std::string& path) {
  return read_access_file(path, "credentials", 64, "create it with `credentials add`");
}

Result<std::string> read_jwks_file(const std::string& path) {
  return read_access_file(path, "JWKS", 1, "name an existing file, or the issuer's jwks_uri");
}

Result<void> write_jwks_file(const std::string& path, std::string_view text) {
  const std::string unsynced = path + ".new";
  LOCKSTEP_TRY(write_text_file(unsynced, text, 0600));
  LOCKSTEP_TRY(sync_path(unsynced));
  if (::rename(unsynced.c_str(), path.c_str()) != 0) return system_failure("replace", path, errno);
  return sync_path(std::filesystem::path(path).parent_path());
}

CredentialHolders holders_of(const std::string& text) {
  std::istringstream lines(text);
  for (std::string line; std::getline(lines, line);) {
    std::string first;
    std::istringstream(line) >> first;
    if (first.empty() || first.starts_with('#')) continue;
    return OperatorName::parse(first) ? CredentialHolders::operators : CredentialHolders::clients;
  }
  return CredentialHolders::clients;
}

Result<Operator> parse_operator(std::string_view name, std::string_view roles) {
  const std::optional<OperatorName> parsed_name = OperatorName::parse(name);
  if (!parsed_name) return fail(ErrorCode::usage, fmt::format("an operator's name must have {}", OperatorName::rule));
  if (std::ranges::contains(std::array{local_operator, admin_operator, backup_operator}, *parsed_name, &Operator::name))
    return fail(ErrorCode::usage, "the names local, admin and backup belong to the node's own tokens; choose another");

  const std::optional<OperatorRoles> parsed_roles = OperatorRoles::parse(roles);
  if (!parsed_roles) return fail(ErrorCode::usage, fmt::format("an operator's roles must be {}", OperatorRoles::rule));
  return Operator{*parsed_name, *parsed_roles};
}

Result<std::vector<Credential>> parse_credentials(const std::string& text, const std::string& path,
                                                  CredentialHolders holders) {
  std::vector<Credential> all;
  std::unordered_set<std::string> ids;
  std::istringstream lines(text);
  std::size_t number = 1;
  const auto reject = [&](std::string_view why) {
    return fail(ErrorCode::usage, fmt::format("{}:{}: {}", path, number, why));
  };
  for (std::string line; std::getline(lines, line); ++number) {
    std::istringstream words(line);
    std::string first, id, roles, label;
    words >> first >> id;
    if (holders == CredentialHolders::operators) words >> roles;
    std::getline(words >> std::ws, label, '\r');
    if (first.empty() || first.starts_with('#')) continue;

    const Principal principal = parse_decimal<Principal>(first).value_or(anonymous);
    const Result<Operator> holder = holders == CredentialHolders::operators ? parse_operator(first, roles) : Operator();
    if (!holder) return reject(holder.error().message);
    if (holder->name.exists() && !id.starts_with("token:"))
      return reject("an operator's credential must be token:HASH");
    if (!holder->name.exists() && principal == anonymous)
      return reject("the line must start with a principal, which is a positive 64-bit integer");
    if (!is_credential_id(id))
      return reject("the second word must be token:HASH or certificate:HASH, with a SHA-256 hash in lower-case hex");
    if (!ids.insert(id).second) return reject("an earlier line has the same credential; remove one of the two lines");
    all.push_back({principal, id, label, number, *holder});
  }
  return all;
}

}  // namespace lockstep
