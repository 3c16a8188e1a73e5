// SPDX-License-Identifier: Apache-2.0
#include "server/admin/admin_access.hpp"

#include <arpa/inet.h>
#include <fcntl.h>
#include <fmt/format.h>
#include <openssl/crypto.h>
#include <strings.h>
#include <sys/random.h>
#include <sys/stat.h>
#include <unistd.h>

#include <algorithm>
#include <cerrno>
#include <cstdlib>
#include <filesystem>
#include <utility>

#include "base/descriptor.hpp"
#include "base/error.hpp"
#include "base/host_resolver.hpp"
#include "base/log.hpp"
#include "runtime/authentication/credentials_file.hpp"
#include "runtime/io/sockets.hpp"
#include "runtime/io/text_files.hpp"

namespace lockstep {
namespace {

constexpr std::string_view local_token_prefix = "lockstep-";

bool listens_on_all_interfaces(const io::Endpoint& bound) {
  return bound.host == "0.0.0.0" || bound.host == "::";
}

/// Returns true if connecting to `server` would reach the socket that listens at `bound` on this host.
bool names_listener(const io::Endpoint& server, const io::Endpoint& bound) {
  const auto matches = [&](const std::string& address) {
    if (!listens_on_all_interfaces(bound)) return address == bound.host;
    const bool accepts_family = bound.host == "::" || !address.contains(':');
    return accepts_family && io::open_listener({address, 0}).has_value();  // Only a local address can be bound.
  };
  const HostAddresses addresses = resolve_host(server.host);
  return server.port == bound.port && addresses && std::ranges::any_of(*addresses, matches);
}

/// Reads the first line of a file whose path is untrusted. Returns an empty string if the file is not a regular file.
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

/// Returns true if the file at `path` is missing, or has another token.
bool is_file_lost(const std::string& path, const std::string& token) {
  const Result<std::string> stored = read_untrusted_line(path);
  return stored ? *stored != token : ::access(path.c_str(), F_OK) != 0;
}

bool is_address_or_localhost(const std::string& host_header) {
  if (host_header.empty() || host_header.starts_with('[')) return true;
  const std::string host = host_header.substr(0, host_header.find(':'));
  in_addr address{};
  return ::strcasecmp(host.c_str(), "localhost") == 0 || ::inet_pton(AF_INET, host.c_str(), &address) == 1;
}

/// Returns the token in the value of an Authorization header, or an empty string.
std::string_view bearer_token_of(std::string_view authorization) {
  constexpr std::string_view scheme = "Bearer ";
  const bool is_bearer =
      authorization.size() > scheme.size() && ::strncasecmp(authorization.data(), scheme.data(), scheme.size()) == 0;
  return is_bearer ? authorization.substr(scheme.size()) : std::string_view();
}

/// Generates a token for the server on the socket `listener`, and writes it to a new file that only its owner can read.
Result<std::string> create_local_token(const std::string& path, int listener) {
  const std::string secret = LOCKSTEP_TRY(random_secret());
  std::string token = fmt::format("{}{}@{}", local_token_prefix, secret, io::endpoints_of(listener).local.text());
  ::unlink(path.c_str());  // Delete the old token first, so that a full disk has space for the new one.
  const Descriptor file(::open(path.c_str(), O_WRONLY | O_CREAT | O_EXCL | O_CLOEXEC, 0600));
  if (!file.is_open() || ::write(file.get(), token.data(), token.size()) != std::ssize(token))
    return system_failure("write", path, errno);
  return token;
}

}  // namespace

Result<std::string> random_secret() {
  std::uint64_t secret[2];
  if (::getrandom(secret, sizeof secret, 0) < 0) return system_failure("generate", "a secret", errno);
  return fmt::format("{:016x}{:016x}", secret[0], secret[1]);
}

Result<LocalToken> read_local_token(const std::string& path, const io::Endpoint& server) {
  if (!path.ends_with(fmt::format("/{}", local_token_name)))
    return fail(ErrorCode::usage, "the server's response does not give the path of its admin token file");
  const std::string text = LOCKSTEP_TRY(read_untrusted_line(path));
  const auto address = parse_endpoint(text.substr(text.find('@') + 1));
  if (!text.starts_with(local_token_prefix) || !address)
    return fail(ErrorCode::usage, fmt::format("{:?} contains no token", path));
  if (!names_listener(server, *address))
    return fail(ErrorCode::usage,
                fmt::format("the token in {:?} is valid only for the admin server at {}", path, address->text()));
  return LocalToken{text, {listens_on_all_interfaces(*address) ? "127.0.0.1" : address->host, address->port}};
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
  const std::string_view presented = bearer_token_of(authorization);
  return !token.empty() && presented.size() == token.size() &&
         CRYPTO_memcmp(presented.data(), token.data(), token.size()) == 0;
}

bool is_console_file(const std::string& path) {
  return path == "/" || path == "/ui" || (path.starts_with("/ui/") && path.rfind('/') == 3);
}

std::optional<HttpResponse> reject_web_page(const HttpRequest& request, bool checks_host) {
  if (request.has_origin) return HttpResponse{403, "requests with an Origin header are not allowed\n"};
  if (checks_host && !is_address_or_localhost(request.host))
    return HttpResponse{403, "the Host header must be an IP address or localhost\n"};
  return std::nullopt;
}

AdminAccess::AdminAccess(const std::string& directory, int listener)
    : listener_(listener), local_token_path_(std::filesystem::absolute(directory) / local_token_name) {
  write_local_token();
}

AdminAccess::~AdminAccess() {
  std::error_code ignored;
  if (!temporary_directory_.empty()) std::filesystem::remove_all(temporary_directory_, ignored);
}

/// Creates the admin token for local clients and stores it in a file. A failure is only logged, because a node must
/// start even if its disk is full. ask_for_token() retries the write when a local request needs the token.
void AdminAccess::write_local_token() {
  const auto token = create_local_token(local_token_path_, listener_);
  if (!token) log(LogLevel::warning, "admin", "cannot store the local admin token: {}", token.error().message);
  local_token_ = token.value_or("");
}

/// An operator needs the token to save the state of a node whose data directory is gone.
void AdminAccess::move_local_token() {
  std::error_code ignored;
  if (!temporary_directory_.empty()) std::filesystem::remove_all(temporary_directory_, ignored);

  // systemd gives the service a /tmp of its own, so prefer its state directory.
  const char* const state_directory = std::getenv("STATE_DIRECTORY");
  const bool has_state_directory = state_directory != nullptr && ::access(state_directory, W_OK) == 0;
  const std::filesystem::path parent =
      has_state_directory ? state_directory : std::filesystem::temp_directory_path(ignored);

  std::string directory = parent / "lockstep-XXXXXX";
  if (::mkdtemp(directory.data()) == nullptr)
    return log(LogLevel::warning, "admin", "cannot store the local admin token: {}",
               system_error("create", directory, errno).message);

  temporary_directory_ = directory;
  local_token_path_ = std::filesystem::absolute(directory, ignored) / local_token_name;
  write_local_token();
}

Result<void> AdminAccess::load_tokens(const NodeConfig& config) {
  // An invalid file must not delay a revocation in another one.
  const Result<void> results[] = {load_operators(config.admin_operators),
                                  load_token(config.admin_token_file, admin_token_),
                                  load_token(config.backup_token_file, backup_token_)};
  for (const Result<void>& result : results)
    if (!result) return result;
  return {};
}

Result<void> AdminAccess::load_token(const std::string& path, std::string& token) {
  if (path.empty()) return {};
  std::string loaded = LOCKSTEP_TRY(read_admin_token(path));

  const std::lock_guard lock(mutex_);
  token = std::move(loaded);
  return {};
}

Result<void> AdminAccess::load_operators(const std::string& path) {
  if (path.empty()) return {};
  const std::string text = LOCKSTEP_TRY(read_credentials_file(path));
  const auto credentials = LOCKSTEP_TRY(parse_credentials(text, path, CredentialHolders::operators));

  const std::lock_guard lock(mutex_);
  operators_.clear();
  for (const Credential& each : credentials) operators_.emplace(each.id, each.holder);
  return {};
}

Operator AdminAccess::identify(const HttpRequest& request) {
  const std::string_view token = bearer_token_of(request.authorization);
  if (token.empty()) return {};
  const std::string id = token_id(token);

  const std::lock_guard lock(mutex_);
  if (const auto found = operators_.find(id); found != operators_.end()) return found->second;
  if (presents_token(request.authorization, admin_token_)) return admin_operator;
  if (presents_token(request.authorization, backup_token_)) return backup_operator;
  // Never accept the local token over TLS: a TLS client with a local address may be a remote client behind a proxy.
  const bool is_plain_and_local = request.is_local && !request.is_encrypted;
  return is_plain_and_local && presents_token(request.authorization, local_token_) ? local_operator : Operator();
}

HttpResponse AdminAccess::ask_for_token(const HttpRequest& request) {
  const std::string advice = "send the header 'Authorization: Bearer TOKEN' with the admin token";
  if (request.is_encrypted) return HttpResponse{401, advice + "\n"};
  const std::lock_guard lock(mutex_);
  if (local_token_.empty()) {
    write_local_token();
  } else if (is_file_lost(local_token_path_, local_token_)) {
    move_local_token();
  }
  return HttpResponse{401, fmt::format("{}, which is in this file:\n{}\n", advice, local_token_path_)};
}

}  // namespace lockstep
