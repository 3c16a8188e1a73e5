// SPDX-License-Identifier: Apache-2.0
#include "tools/cli/commands.hpp"

#include <fcntl.h>
#include <fmt/format.h>
#include <fmt/ranges.h>
#include <openssl/pem.h>
#include <sys/file.h>
#include <sys/random.h>
#include <sys/stat.h>

#include <algorithm>
#include <filesystem>
#include <memory>
#include <nlohmann/json.hpp>
#include <sstream>

#include "base/descriptor.hpp"
#include "base/json_text.hpp"
#include "base/openssl_support.hpp"
#include "base/text.hpp"
#include "runtime/authentication/credentials_file.hpp"
#include "server/admin/admin_client.hpp"
#include "server/admin/http.hpp"
#include "tools/cli/member_discovery.hpp"
#include "tools/cli/output.hpp"

namespace lockstep {
namespace {

struct CredentialsOptions {
  std::string file;
  Principal principal = anonymous;
  std::string operator_name;
  std::string roles;
  std::string certificate;
  std::string label;
  std::string id;
  bool json = false;
};

/// Replaces the file atomically, and keeps its owner and permissions so that the node can still read it.
Result<void> replace_credentials(const std::string& path, const std::string& text) {
  const std::string temporary = path + ".tmp";
  ::unlink(temporary.c_str());
  const Descriptor file(::open(temporary.c_str(), O_WRONLY | O_CREAT | O_EXCL | O_CLOEXEC, 0644));
  if (!file.is_open()) return system_failure("create", temporary, errno);
  struct stat old{};
  if (::stat(path.c_str(), &old) == 0 &&
      (::fchown(file.get(), old.st_uid, old.st_gid) != 0 || ::fchmod(file.get(), old.st_mode) != 0))
    return system_failure("set the owner of", temporary, errno);
  errno = ENOSPC;  // A short write does not set errno, so report it as a full disk.
  if (::write(file.get(), text.data(), text.size()) != std::ssize(text) || ::fsync(file.get()) != 0 ||
      ::rename(temporary.c_str(), path.c_str()) != 0)
    return system_failure("write", path, errno);
  return {};
}

/// Locks the file against concurrent edits. Retries if another edit replaced the file during the wait.
Result<Descriptor> lock_credentials(const std::string& path, int open_flags) {
  for (;;) {
    Descriptor file(::open(path.c_str(), O_RDONLY | O_NONBLOCK | O_CLOEXEC | open_flags, 0644));
    struct stat locked{}, current{};
    if (!file.is_open() || ::flock(file.get(), LOCK_EX) != 0 || ::fstat(file.get(), &locked) != 0 ||
        ::stat(path.c_str(), &current) != 0)
      return system_failure("open", path, errno);
    if (locked.st_ino == current.st_ino) return file;
  }
}

/// Locks the credentials file `name`, and replaces its content with the result of edit(text, parsed credentials).
template <class Edit>
Result<void> edit_credentials(const std::string& name, int open_flags, Edit edit) {
  if (std::filesystem::is_directory(name)) return fail(ErrorCode::usage, name + " is a directory; pass a file name");
  const Descriptor lock = LOCKSTEP_TRY(lock_credentials(name, open_flags));
  const auto path = std::filesystem::canonical(name);
  std::string text = LOCKSTEP_TRY(read_credentials_file(name));
  if (!text.empty() && !text.ends_with('\n')) text += '\n';
  const auto credentials = LOCKSTEP_TRY(parse_credentials(text, name, holders_of(text)));
  text = LOCKSTEP_TRY(edit(text, credentials));
  LOCKSTEP_TRY(replace_credentials(path, text));
  const Descriptor directory(::open(path.parent_path().c_str(), O_RDONLY | O_CLOEXEC));
  if (::fsync(directory.get()) != 0) return system_failure("sync the directory of", name, errno);
  return {};
}

Result<std::string> read_certificate_id(const std::string& path) {
  const std::unique_ptr<BIO, decltype(&BIO_free)> file(BIO_new_file(path.c_str(), "r"), BIO_free);
  unsigned char* der = nullptr;
  long size = 0;
  if (file == nullptr || PEM_bytes_read_bio(&der, &size, nullptr, PEM_STRING_X509, file.get(), nullptr, nullptr) != 1)
    return fail(ErrorCode::usage, fmt::format("cannot read a PEM certificate from {}: {}", path, openssl_error()));
  std::string id = certificate_id({reinterpret_cast<const char*>(der), static_cast<std::size_t>(size)});
  OPENSSL_free(der);
  return id;
}

Result<std::string> generate_token() {
  std::array<unsigned char, 32> secret{};
  if (::getrandom(secret.data(), secret.size(), 0) < 0) return system_failure("generate", "a token", errno);
  return fmt::format("lockstep_{}", hex_bytes(secret));
}

std::string short_id(const Credential& credential) {
  return credential.id.substr(0, credential.id.find(':') + 13);
}

bool is_of_operator(const Credential& credential) {
  return credential.holder.name.exists();
}

/// Returns the first word of the credential's line.
std::string holder_text(const Credential& credential) {
  return is_of_operator(credential) ? credential.holder.name.text() : std::to_string(credential.principal);
}

std::string line_of(const Credential& credential) {
  std::string line = holder_text(credential) + " " + credential.id;
  if (is_of_operator(credential)) line += " " + credential.holder.roles.text();
  if (!credential.label.empty()) line += " " + credential.label;
  return line + "\n";
}

nlohmann::json credential_json(const Credential& credential) {
  nlohmann::json page{{"schema", "lockstep.credential/1"}, {"id", credential.id}, {"label", credential.label}};
  if (is_of_operator(credential))
    page.update({{"operator", credential.holder.name.text()}, {"roles", credential.holder.roles.text()}});
  else
    page["principal"] = credential.principal;
  return page;
}

void print_credentials(const std::vector<Credential>& credentials, const char* heading, bool as_json) {
  if (as_json) {
    for (const Credential& each : credentials) print_json_line(credential_json(each));
  } else if (std::ranges::any_of(credentials, is_of_operator)) {
    fmt::print("{:<24}  {:<16}  {:<24}  LABEL\n", heading, "OPERATOR", "ROLES");
    for (const Credential& each : credentials)
      fmt::print("{:<24}  {:<16}  {:<24}  {}\n", short_id(each), holder_text(each), each.holder.roles.text(),
                 each.label);
  } else {
    fmt::print("{:<24}  {:>9}  LABEL\n", heading, "PRINCIPAL");
    for (const Credential& each : credentials)
      fmt::print("{:<24}  {:>9}  {}\n", short_id(each), each.principal, each.label);
  }
}

/// Returns nobody if the options describe a client.
Result<Operator> operator_to_add(const CredentialsOptions& options) {
  const bool is_operator = !options.operator_name.empty() || !options.roles.empty();
  if (is_operator == (options.principal != anonymous))
    return fail(ErrorCode::usage,
                "either --principal is required for a client, or --operator and --roles for an operator");
  if (!is_operator) return Operator();

  if (!options.certificate.empty()) return fail(ErrorCode::usage, "an operator needs a token; omit --certificate");
  return parse_operator(options.operator_name, options.roles);
}

Result<void> add_credential(const CredentialsOptions& options) {
  if (std::ranges::any_of(options.label, [](unsigned char c) { return c < ' '; }))
    return fail(ErrorCode::usage, "--label must not contain control characters");
  const Operator holder = LOCKSTEP_TRY(operator_to_add(options));
  const std::string token = LOCKSTEP_TRY(options.certificate.empty() ? generate_token() : std::string());
  const std::string id = LOCKSTEP_TRY(token.empty() ? read_certificate_id(options.certificate) : token_id(token));
  const Credential added{.principal = options.principal, .id = id, .label = options.label, .holder = holder};

  const auto append = [&](const std::string& text, const std::vector<Credential>& all) -> Result<std::string> {
    if (std::ranges::count(all, id, &Credential::id) != 0)
      return fail(ErrorCode::usage, fmt::format("{} already lists {}; revoke it first", options.file, short_id(added)));
    if (!all.empty() && is_of_operator(all.front()) != is_of_operator(added))
      return fail(ErrorCode::usage, options.file + " cannot list both clients and operators; use two files");

    const char* const heading =
        is_of_operator(added) ? "# NAME token:SHA256 ROLES LABEL\n" : "# PRINCIPAL KIND:SHA256 LABEL\n";
    return (text.empty() ? heading : text) + line_of(added);
  };
  LOCKSTEP_TRY(edit_credentials(options.file, O_CREAT, append));
  if (options.json) {
    nlohmann::json page = credential_json(added);
    if (!token.empty()) page["token"] = token;
    print_json_line(page);
  } else {
    fmt::print(stderr, "added {} for {} {}\n", short_id(added), is_of_operator(added) ? "operator" : "principal",
               holder_text(added));
    if (!token.empty()) fmt::print("{}\n", token);
  }
  return {};
}

Result<void> list_credentials(const CredentialsOptions& options) {
  const std::string text = LOCKSTEP_TRY(read_credentials_file(options.file));
  print_credentials(LOCKSTEP_TRY(parse_credentials(text, options.file, holders_of(text))), "ID", options.json);
  return {};
}

Result<void> revoke_credentials(const CredentialsOptions& options) {
  if (int{!options.id.empty()} + int{options.principal != anonymous} + int{!options.operator_name.empty()} != 1)
    return fail(ErrorCode::usage, "pass either an ID that `credentials list` prints, or --principal, or --operator");
  const std::string holder = options.principal != anonymous ? std::to_string(options.principal) : options.operator_name;
  std::vector<Credential> revoked;
  const auto remove = [&](const std::string& text, const std::vector<Credential>& all) -> Result<std::string> {
    for (const Credential& each : all)
      if (holder_text(each) == holder || each.id == options.id || short_id(each) == options.id) revoked.push_back(each);
    if (revoked.empty())
      return fail(ErrorCode::usage, fmt::format("{} has no such credential; see `credentials list`", options.file));
    std::istringstream lines(text);
    std::string kept, line;
    for (std::size_t number = 1; std::getline(lines, line); ++number)
      if (!std::ranges::binary_search(revoked, number, {}, &Credential::line)) kept += line + '\n';
    return kept;
  };
  LOCKSTEP_TRY(edit_credentials(options.file, 0, remove));
  print_credentials(revoked, "REVOKED", options.json);
  return {};
}

struct PrincipalQuery {
  std::vector<std::string> admins;
  std::string issuer;
  std::string subject;
  bool json = false;
};

Result<void> print_principal_from(const AdminAddress& address, const PrincipalQuery& query) {
  const std::string path =
      fmt::format("/principal?issuer={}&subject={}", url_encode(query.issuer, ""), url_encode(query.subject, ""));
  const std::string body = LOCKSTEP_TRY(admin_get(address, path, default_timeout_ms(5000)));
  const nlohmann::json page = parse_json(body);
  if (!page.contains("principal") || !page["principal"].is_number_unsigned())
    return fail(ErrorCode::incomplete, address.text() + " is not the admin address of a lockstep node");
  query.json ? print_json_line(page) : fmt::print("{}\n", page["principal"].get<Principal>());
  return {};
}

/// Asks the members in order, until one answers.
Result<void> print_principal(const PrincipalQuery& query) {
  Result<void> printed = fail(ErrorCode::usage, "--admin needs an address");
  for (const AdminAddress& admin : LOCKSTEP_TRY(given_or_default_admins(query.admins))) {
    printed = print_principal_from(admin, query);
    if (printed || printed.error().code == ErrorCode::usage) break;
  }
  return printed;
}

void add_principal_command(cli::Command group) {
  auto query = std::make_shared<PrincipalQuery>();
  cli::Command command = group.add("principal", "Print the principal of a user who has signed tokens",
                                   [query] { return conclude(print_principal(*query)); });
  command.text("--issuer", &query->issuer, "The iss claim of the user's tokens; optional if the node has one issuer");
  command.text("--subject", &query->subject, "Their sub claim, or the claim that --token-principal-claim names")
      .required();
  add_admin_list(command, &query->admins);
  add_admin_options(command);
  command.json_flag(&query->json);
}

}  // namespace

void add_credentials(cli::Command parent) {
  auto options = std::make_shared<CredentialsOptions>();
  cli::Command group =
      parent.add("credentials", "Manage the tokens and certificates with which clients and operators authenticate");
  const auto verb = [&](const char* name, const char* help, Result<void> (*action)(const CredentialsOptions&)) {
    cli::Command command = group.add(name, help, [options, action] { return conclude(action(*options)); });
    command
        .text("FILE", &options->file,
              "The credentials file or the operators file; running nodes reload it when it changes")
        .required();
    command.json_flag(&options->json);
    return command;
  };
  cli::Command add = verb("add", "Generate a token and print it once, or add a client certificate", add_credential);
  add.integer("--principal", &options->principal, "The number that handlers get from cx.principal()", 1);
  add.text("--operator", &options->operator_name,
           "The name of an operator, in place of --principal, for [admin] operators");
  add.text("--roles", &options->roles, "The operator's roles, separated by commas: watch, read, backup or change");
  add.text("--certificate", &options->certificate, "Add this PEM certificate instead of a token");
  add.text("--label", &options->label, "A note that `credentials list` shows");
  verb("list", "List the credentials", list_credentials);
  add_principal_command(group);
  cli::Command revoke = verb("revoke", "Remove credentials, which closes their connections", revoke_credentials);
  revoke.text("ID", &options->id, "The ID that `credentials list` prints");
  revoke.integer("--principal", &options->principal, "Revoke all credentials of this principal", 1);
  revoke.text("--operator", &options->operator_name, "Revoke all tokens of this operator");
  add_block_commands(group);
}

}  // namespace lockstep
