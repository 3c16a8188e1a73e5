// SPDX-License-Identifier: Apache-2.0
#include "server/admin/admin_token.hpp"

#include <fcntl.h>
#include <fmt/format.h>
#include <netdb.h>
#include <openssl/crypto.h>
#include <strings.h>
#include <sys/random.h>
#include <sys/stat.h>

#include <algorithm>
#include <cerrno>

#include "base/decimal.hpp"
#include "base/descriptor.hpp"
#include "base/system_error.hpp"
#include "runtime/io/endpoint.hpp"
#include "runtime/io/private_file.hpp"

namespace lockstep {
namespace {

constexpr std::string_view local_token_prefix = "lockstep-";

/// Returns the numeric endpoint at which a client on this host reaches `address`.
io::Endpoint reachable_endpoint(const sockaddr* address, socklen_t bytes) {
  char host[NI_MAXHOST] = {}, port[NI_MAXSERV] = {};
  ::getnameinfo(address, bytes, host, sizeof host, port, sizeof port, NI_NUMERICHOST | NI_NUMERICSERV);
  io::Endpoint endpoint{host, parse_decimal<std::uint16_t>(port).value_or(0)};
  if (endpoint.host == "0.0.0.0") endpoint.host = "127.0.0.1";
  if (endpoint.host == "::") endpoint.host = "::1";
  return endpoint;
}

bool resolves_to(const io::Endpoint& name, const io::Endpoint& numeric) {
  addrinfo* found = nullptr;
  if (name.port != numeric.port || ::getaddrinfo(name.host.c_str(), nullptr, nullptr, &found) != 0) return false;
  bool matches = false;
  for (const addrinfo* each = found; each != nullptr; each = each->ai_next)
    matches = matches || reachable_endpoint(each->ai_addr, each->ai_addrlen).host == numeric.host;
  ::freeaddrinfo(found);
  return matches;
}

/// Reads the first line of a file whose path is untrusted. Returns an empty line unless it is a regular file.
Result<std::string> read_untrusted_line(const std::string& path) {
  const Descriptor file(::open(path.c_str(), O_RDONLY | O_NOFOLLOW | O_NONBLOCK | O_CLOEXEC));
  struct stat about{};
  if (!file.is_open() || ::fstat(file.get(), &about) != 0)
    return fail(ErrorCode::usage, fmt::format("cannot read {:?}: {}", path, errno_text(errno)));
  char text[256] = {};
  if (!S_ISREG(about.st_mode) || ::read(file.get(), text, sizeof text - 1) < 0) return "";
  const std::string_view content = text;
  return std::string(content.substr(0, content.find_first_of("\r\n")));
}

}  // namespace

Result<std::string> create_local_token(const std::string& path, int listener) {
  sockaddr_storage storage{};
  auto* const bound = reinterpret_cast<sockaddr*>(&storage);
  socklen_t bytes = sizeof storage;
  std::uint64_t secret[2];
  if (::getsockname(listener, bound, &bytes) != 0 || ::getrandom(secret, sizeof secret, 0) < 0)
    return system_failure("generate", path, errno);
  std::string token = fmt::format("{}{:016x}{:016x}@{}", local_token_prefix, secret[0], secret[1],
                                  reachable_endpoint(bound, bytes).text());
  ::unlink(path.c_str());  // On a full disk, this frees the space for the new file.
  const Descriptor file(::open(path.c_str(), O_WRONLY | O_CREAT | O_EXCL | O_CLOEXEC, 0600));
  if (!file.is_open() || ::write(file.get(), token.data(), token.size()) != std::ssize(token))
    return system_failure("write", path, errno);
  return token;
}

Result<LocalToken> read_local_token(const std::string& path, const io::Endpoint& server) {
  if (!path.ends_with(fmt::format("/{}", local_token_name)))
    return fail(ErrorCode::usage, "the server did not name a local token file");
  const std::string text = LOCKSTEP_TRY(read_untrusted_line(path));
  const auto address = parse_endpoint(text.substr(text.find('@') + 1));
  if (!text.starts_with(local_token_prefix) || !address)
    return fail(ErrorCode::usage, fmt::format("{:?} contains no token", path));
  if (!resolves_to(server, *address))
    return fail(ErrorCode::usage, fmt::format("the token in {:?} is only for {}", path, address->text()));
  return LocalToken{text, *address};
}

Result<std::string> read_admin_token(const std::string& path) {
  std::string token = LOCKSTEP_TRY(io::read_private_file("the admin token", path));
  token.erase(token.find_last_not_of("\r\n") + 1);
  const bool is_printable = std::ranges::all_of(token, [](char c) { return c >= ' ' && c <= '~'; });
  if (is_printable && token.size() >= 16 && token.size() <= 1024) return token;
  return fail(ErrorCode::usage, fmt::format("the admin token {} must be one line of 16 to 1024 ASCII characters; "
                                            "generate one with 'openssl rand -hex 32'",
                                            path));
}

bool presents_token(std::string_view authorization, std::string_view token) {
  constexpr std::string_view scheme = "Bearer ";
  return !token.empty() && authorization.size() == scheme.size() + token.size() &&
         ::strncasecmp(authorization.data(), scheme.data(), scheme.size()) == 0 &&
         CRYPTO_memcmp(authorization.data() + scheme.size(), token.data(), token.size()) == 0;
}

}  // namespace lockstep
