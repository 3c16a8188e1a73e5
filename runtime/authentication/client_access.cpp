// SPDX-License-Identifier: Apache-2.0
#include "runtime/authentication/client_access.hpp"

#include <fmt/format.h>
#include <sys/stat.h>
#include <unistd.h>

#include <algorithm>
#include <thread>
#include <utility>

#include "base/json_writer.hpp"
#include "base/log.hpp"
#include "base/text.hpp"
#include "lockstep/detail/assert.hpp"
#include "runtime/authentication/credentials_file.hpp"

namespace lockstep {
namespace {

/// Returns text that changes whenever the file is modified, replaced or removed.
std::string file_version(const std::string& path) {
  struct stat about{};
  if (::stat(path.c_str(), &about) != 0) return "missing";
  return fmt::format("{} {} {}.{}", about.st_ino, about.st_size, about.st_ctim.tv_sec, about.st_ctim.tv_nsec);
}

/// Returns text such as `2 signing keys: "a", "b"`. The issuer chooses the IDs, so they are shortened and escaped.
std::string describe_signing_keys(const std::vector<std::string>& ids) {
  constexpr std::size_t max_id_bytes = 80;
  std::string text = pluralize(ids.size(), "signing key") + (ids.empty() ? "" : ": ");
  JsonWriter list(text, spaced_json);
  for (const std::string_view id : ids) list.string(id.substr(0, max_id_bytes));
  return text;
}

Result<std::shared_ptr<const KeySet>> parse_keys_and_log(std::string_view text, const std::string& source,
                                                         const TokenRules& rules, const KeySet& previous) {
  auto keys = LOCKSTEP_TRY(KeySet::parse(text, source, rules, &previous));
  if (!keys->skipped().empty())
    log(LogLevel::warning, "node", "skipped {} in {}: {}", pluralize(keys->skipped().size(), "key"), source,
        join(keys->skipped(), "; "));
  std::vector<std::string> removed = previous.ids();
  for (const std::string& id : keys->ids()) std::erase(removed, id);
  if (!removed.empty()) log(LogLevel::info, "node", "{} no longer lists {}", source, describe_signing_keys(removed));
  return keys;
}

/// The name depends on the issuer and its URL, so that no change of the settings gives an issuer another's keys.
std::string path_of_key_copy(const std::string& directory, const TrustedIssuer& issuer) {
  return fmt::format("{}/jwks-{:.32}.json", directory, hex_bytes(sha256(issuer.jwks + " " + issuer.rules.issuer)));
}

}  // namespace

bool CredentialTable::has_key(std::string_view fingerprint) const {
  return std::ranges::any_of(keys, [&](const auto& set) { return set->contains(fingerprint); });
}

Result<std::shared_ptr<ClientAccess>> ClientAccess::open(const Options& options) {
  std::shared_ptr<ClientAccess> made(new ClientAccess(options));
  if (!options.tls.certificate.empty()) made->tls_ = LOCKSTEP_TRY(io::TlsCredentials::load(options.tls));
  if (options.credentials.empty() && options.issuers.empty()) return made;
  CredentialTable empty;
  for (const TrustedIssuer& issuer : options.issuers) {
    auto keys = LOCKSTEP_TRY(KeySet::parse(R"({"keys": []})", issuer.jwks, issuer.rules));
    empty.keys.push_back(std::move(keys));
  }
  made->publish(std::move(empty));
  if (!options.credentials.empty())
    made->files_.emplace_back(options.credentials, std::bind_front(&ClientAccess::read_credentials, made.get()));
  for (std::size_t i = 0; i != options.issuers.size(); ++i) made->add_issuer(i);
  for (File& file : made->files_) {
    file.loaded_version = file_version(file.path);
    LOCKSTEP_TRY(made->load(file));
  }
  made->watcher_.emplace("credentials", check_interval, [self = made.get()] {
    for (File& file : self->files_) self->watch(file);
  });
  if (options.download) made->start_downloads();
  return made;
}

ClientAccess::~ClientAccess() {
  stop_downloads_.request_stop();
}

void ClientAccess::add_issuer(std::size_t issuer) {
  const TrustedIssuer& settings = options_.issuers[issuer];
  LOCKSTEP_ASSERT(
      find_issuer(settings.rules.issuer) == issuer && (issuer == 0 || settings.rules.principal_claim.empty()),
      "the users of two issuers must not share a principal");
  if (!settings.has_url()) {
    files_.emplace_back(settings.jwks, std::bind_front(&ClientAccess::read_keys, this, issuer));
    return;
  }
  const std::string copy = path_of_key_copy(options_.directory, settings);
  if (::access(copy.c_str(), F_OK) == 0) {
    const Result<std::string> text = read_jwks_file(copy);
    const Result<void> installed = text ? install_keys(issuer, copy, *text) : std::unexpected(text.error());
    if (!installed)
      log(LogLevel::warning, "node", "ignoring the copy of {}: {}", settings.jwks, installed.error().message);
  }
  KeyRefresher::Effects effects{
      .steady_ns = [] { return std::chrono::nanoseconds(std::chrono::steady_clock::now().time_since_epoch()).count(); },
      .download = std::bind_front(options_.download, settings.jwks, stop_downloads_.get_token()),
      .install = std::bind_front(&ClientAccess::install_keys, this, issuer, settings.jwks),
      .save = std::bind_front(write_jwks_file, copy)};
  refreshers_.emplace(issuer, std::make_unique<KeyRefresher>(settings.jwks, std::move(effects)));
}

void ClientAccess::start_downloads() {
  constexpr std::chrono::milliseconds poll_interval{50};
  for (const auto& entry : refreshers_)
    downloaders_.emplace_back("jwks", poll_interval, std::bind_front(&KeyRefresher::poll, entry.second.get()));
  const auto deadline = std::chrono::steady_clock::now() + std::chrono::seconds(3);
  for (const auto& [issuer, refresher] : refreshers_)
    while (table()->keys[issuer]->size() == 0 && !refresher->has_tried() && std::chrono::steady_clock::now() < deadline)
      std::this_thread::sleep_for(poll_interval);
}

void ClientAccess::keep_copies() {
  for (const auto& [issuer, refresher] : refreshers_) refresher->allow_saving();
}

/// Parses before it takes the lock, so that a large set cannot delay a revocation. Only one thread changes this set.
Result<void> ClientAccess::install_keys(std::size_t issuer, const std::string& source, const std::string& text) {
  const std::shared_ptr<const KeySet> previous = table()->keys[issuer];
  const auto keys = LOCKSTEP_TRY(parse_keys_and_log(text, source, options_.issuers[issuer].rules, *previous));
  const std::lock_guard reloading(reload_mutex_);
  CredentialTable next = *table();
  next.keys[issuer] = keys;
  publish(std::move(next));
  log(LogLevel::info, "node", "{} now lists {}", source, describe_signing_keys(keys->ids()));
  return {};
}

std::optional<std::size_t> ClientAccess::find_issuer(std::string_view name) const {
  for (std::size_t i = 0; i != options_.issuers.size(); ++i)
    if (options_.issuers[i].rules.issuer == name) return i;
  return std::nullopt;
}

VerifiedToken ClientAccess::verify(std::string_view token, std::int64_t now_ns, const HashSecret& hash_secret) const {
  const std::optional<std::string> name = claimed_issuer(token);
  if (!name) return {Authentication::malformed_token};
  const std::optional<std::size_t> issuer = find_issuer(*name);
  if (!issuer) return {Authentication::wrong_issuer};
  const VerifiedToken verified = table()->keys[*issuer]->verify(token, now_ns, hash_secret);
  // A provider may also publish a key again, or reuse a key ID.
  const bool may_lack_key = verified.outcome == Authentication::unknown_key ||
                            verified.outcome == Authentication::removed_key ||
                            verified.outcome == Authentication::bad_signature;
  if (may_lack_key && refreshers_.contains(*issuer)) refreshers_.at(*issuer)->request();
  return verified;
}

Result<Principal> ClientAccess::principal_of(std::string_view issuer, std::string_view subject,
                                             const HashSecret& hash_secret) const {
  if (!has_jwks()) return fail(ErrorCode::usage, "the node accepts no signed tokens; start it with --jwks");
  if (issuer.empty() && options_.issuers.size() == 1) issuer = options_.issuers[0].rules.issuer;
  const std::optional<std::size_t> index = find_issuer(issuer);
  if (!index)
    return fail(ErrorCode::usage,
                "the issuer must be one of those that the node accepts: " +
                    join(options_.issuers, ", ", [](const TrustedIssuer& each) { return each.rules.issuer; }));
  const auto principal = table()->keys[*index]->principal_of(subject, hash_secret);
  if (principal) return *principal;
  if (principal.error() == Authentication::no_hash_secret)
    return fail(ErrorCode::incomplete, std::string(report_of(principal.error()).text));
  const std::string& claim = options_.issuers[*index].rules.principal_claim;
  if (claim.empty()) return fail(ErrorCode::usage, "the subject is empty; pass the user's `sub` claim");
  return fail(ErrorCode::usage,
              fmt::format("the subject must be an integer from 0 to 9e18; pass the user's `{}` claim", claim));
}

Result<void> ClientAccess::reload_credentials() {
  for (const auto& [issuer, refresher] : refreshers_) refresher->request();
  Result<void> result;
  for (File& file : files_)
    if (const auto loaded = load(file); !loaded && result) result = std::unexpected(loaded.error());
  return result;
}

bool ClientAccess::is_stale() const {
  if (std::ranges::any_of(refreshers_, [](const auto& entry) { return entry.second->is_stale(); })) return true;
  return std::ranges::any_of(files_, [](const File& file) { return file.is_stale.load(std::memory_order_relaxed); });
}

Result<std::string> ClientAccess::read_credentials(CredentialTable& table) const {
  const std::string text = LOCKSTEP_TRY(read_credentials_file(options_.credentials));
  const auto credentials = LOCKSTEP_TRY(parse_credentials(text, options_.credentials));
  table = {.principals = {}, .keys = table.keys};
  for (const Credential& each : credentials) {
    if (has_jwks() && each.principal >= first_user)
      return fail(
          ErrorCode::usage,
          fmt::format("{}:{}: the principal must be below {}, because signed tokens (--jwks) use the higher ones",
                      options_.credentials, each.line, first_user));
    table.principals.emplace(each.id, each.principal);
    table.has_certificates |= each.is_certificate();
  }
  return pluralize(table.principals.size(), "credential");
}

Result<std::string> ClientAccess::read_keys(std::size_t issuer, CredentialTable& table) const {
  const TrustedIssuer& settings = options_.issuers[issuer];
  const std::string text = LOCKSTEP_TRY(read_jwks_file(settings.jwks));
  table.keys[issuer] = LOCKSTEP_TRY(parse_keys_and_log(text, settings.jwks, settings.rules, *table.keys[issuer]));
  return describe_signing_keys(table.keys[issuer]->ids());
}

/// Loads one file, so that an error in another cannot delay a revocation.
Result<std::string> ClientAccess::load(File& file) {
  const std::lock_guard reloading(reload_mutex_);
  CredentialTable next = *table();
  Result<std::string> loaded = file.read(next);
  file.is_stale.store(!loaded, std::memory_order_relaxed);
  if (loaded) publish(std::move(next));
  return loaded;
}

void ClientAccess::publish(CredentialTable next) {
  auto swapped = std::make_shared<const CredentialTable>(std::move(next));
  const std::lock_guard lock(table_mutex_);
  table_.swap(swapped);  // The previous table is freed after the lock is released.
  current_.store(table_.get(), std::memory_order_relaxed);
}

std::shared_ptr<const CredentialTable> ClientAccess::table() const {
  const std::lock_guard lock(table_mutex_);
  return table_;
}

/// Reloads a file once it has changed and then stayed the same for one check interval. Loading a half-written file
/// would revoke the credentials that are still missing from it.
void ClientAccess::watch(File& file) {
  const std::string version = file_version(file.path);
  if (file.seen_version != version) {
    file.seen_version = version;
    return;
  }
  const bool is_new = std::exchange(file.loaded_version, version) != version;
  if (!is_new && !file.is_stale.load(std::memory_order_relaxed)) return;
  if (const auto loaded = load(file))
    log(LogLevel::info, "node", "{} now lists {}", file.path, *loaded);
  else if (is_new)
    log(LogLevel::error, "node", "reload failed, so the previous credentials stay in use: {}", loaded.error().message);
}

}  // namespace lockstep
