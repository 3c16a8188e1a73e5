// SPDX-License-Identifier: Apache-2.0
#include "tools/cli/commands.hpp"

#include <fmt/format.h>

#include <cstdlib>
#include <functional>
#include <map>
#include <memory>
#include <optional>
#include <string>

#include "base/child_process.hpp"
#include "base/log.hpp"
#include "replay/core/release_executable.hpp"
#include "replay/core/stored_manifest.hpp"
#include "server/config/config.hpp"
#include "server/node/supervisor.hpp"
#include "server/upgrade/release_process.hpp"
#include "tools/cli/output.hpp"
#include "tools/cli/progress.hpp"
#include "tools/console/console.hpp"

namespace lockstep {
namespace {

/// Reports a fatal error in the log and on stderr, without mixing plain text into a JSON log.
ExitCode report_fatal(const NodeConfig& config, const Error& error) {
  const bool is_json = config.log_format == LogFormat::json, has_file = !config.log_file.empty();
  if (is_json || has_file) log_line(LogLevel::error, "node", error.message);
  return is_json && !has_file ? exit_code_of(error.code) : report(error);
}

StartProgress make_progress_bar() {
  return [bar = std::make_shared<std::optional<Progress>>()](std::uint64_t seq, std::uint64_t last_seq) {
    if (!*bar) bar->emplace("recovering", "messages", last_seq);
    (*bar)->update(seq);
    return true;
  };
}

ExitCode serve_command(const Application& application, ServeOptions& options) {
  if (const auto declared = require_schemas(application); !declared) return report(declared.error());
  if (is_migration_process()) {
    const auto migrated = migrate_for_node(application, options);
    return migrated ? ExitCode::success : report(migrated.error());
  }
  console::Console console(console::Subject::of(options.config));
  options.config.console = std::bind_front(&console::Console::answer, &console);
  options.suspend_console = std::bind_front(&console::Console::set_suspended, &console);
  options.make_progress = make_progress_bar;
  const auto served = serve_node(application, options);
  return served ? ExitCode::success : report_fatal(options.config, served.error());
}

/// The command-line flags of `serve`. They override environment variables, which override the configuration file.
struct ServeFlags {
  std::string config_file;
  bool dump_config = false;
  bool dumps_all = false;
  bool allow_anonymous = false;
  bool allow_plaintext_tokens = false;
  ServeOptions options;
  struct Override {
    std::string flag;
    std::string value;
  };
  std::map<std::string, Override> overrides;  ///< Flag values by TOML key.
};

/// Validates the configuration as `serve` does, except that the data directory is optional, and prints it.
ExitCode print_config(const NodeConfig& config, DumpedKeys keys) {
  NodeConfig checked = config;
  if (checked.data.empty()) checked.data = ".";
  if (const auto valid = validate(checked); !valid) return report(valid.error());
  warn_of_unknown_variables();
  const std::string text = dump_config(config, keys);
  if (!parse_config(text, "as TOML", checked) || checked.data != config.data)
    return report({ErrorCode::usage, "cannot print the configuration as TOML: the data directory path is not UTF-8"});
  fmt::print("{}{}", text,
             keys == DumpedKeys::all ? "" : "\n# The other settings have their defaults. --all prints them too.\n");
  return ExitCode::success;
}

ExitCode configure_and_serve(const Application& application, ServeFlags& flags) {
  NodeConfig& config = flags.options.config;
  if (!flags.config_file.empty())
    if (const auto loaded = load_config(flags.config_file, config); !loaded) return report(loaded.error());
  if (const auto applied = apply_environment(config); !applied) return report(applied.error());
  for (const auto& [key, given] : flags.overrides)
    if (const auto set = set_config(key, given.value, given.flag, config); !set) return report(set.error());
  config.allow_anonymous |= flags.allow_anonymous;
  config.allow_plaintext_tokens |= flags.allow_plaintext_tokens;

  if (flags.dump_config) return print_config(config, flags.dumps_all ? DumpedKeys::all : DumpedKeys::essential);
  if (flags.dumps_all) return report({ErrorCode::usage, "--all requires --dump-config"});
  return serve_command(application, flags.options);
}

}  // namespace

void add_serve(cli::Command parent, const Application& application, const Program& program) {
  auto flags = std::make_shared<ServeFlags>();
  cli::Command command = parent.add("serve", "Run a node until SIGTERM or SIGINT",
                                    [flags, &application] { return configure_and_serve(application, *flags); });
  flags->options.config.make_resp_codec = program.resp;
  if (const char* const path = std::getenv("LOCKSTEP_CONFIG")) flags->config_file = path;
  command.text(
      "--config", &flags->config_file,
      "TOML file with all settings, including [cluster]; LOCKSTEP_SECTION_KEY variables and flags override it");
  command.flag("--dump-config", &flags->dump_config, "Print the main settings and those that are set, and exit");
  command.flag("--all", &flags->dumps_all, "With --dump-config: print every setting");
  command.text("--ready-file", &flags->options.ready_file,
               "Write the node's addresses to this file once it is serving");
  const auto setting = [&](const char* name, const char* key, const char* help) {
    command.text(name, [flags, name, key](const std::string& value) { flags->overrides[key] = {name, value}; }, help);
  };
  setting("--data", "node.data", "Data directory; created if missing");
  setting("--releases", "node.releases", "Directory with an executable NAME-N for each release N");
  setting("--listen", "node.listen",
          "HOST:PORT for the native protocol (default 127.0.0.1:7070; port 0 picks a free port)");
  setting("--ipc", "node.ipc", "Path of a Unix socket for shared-memory clients, which connect to ipc:PATH");
  if (program.resp != nullptr) setting("--resp", "node.resp", "HOST:PORT for the Redis protocol");
  setting("--http", "http.listen", "HOST:PORT for requests, queries and streams over HTTP");
  setting("--http-origins", "http.origins", "Origins of the web pages that may use --http, separated by commas");
  setting("--http-hosts", "http.hosts", "Host headers that --http accepts from anonymous clients, separated by commas");
  setting("--rate-limit", "clients.rate_limit", "Requests and queries that one principal may send per second");
  setting("--admin", "node.admin", "HOST:PORT for the admin HTTP server (default 127.0.0.1:0)");
  setting("--monitoring", "node.monitoring", "HOST:PORT that serves only /metrics and the health checks");
  setting("--credentials", "clients.credentials", "Require a token or client certificate that this file lists");
  setting("--jwks", "clients.jwks",
          "Accept signed tokens (JWTs) that the public keys at this HTTPS URL or in this file verify");
  setting("--token-issuer", "clients.token_issuer",
          "The iss claim of those tokens; [[clients.issuers]] in --config adds more issuers");
  setting("--token-audience", "clients.token_audience",
          "Audiences of which a signed token must name one, separated by commas");
  setting("--token-audience-claim", "clients.token_audience_claim",
          "Claim that names the audience (default: the first of aud, client_id and azp that a token has)");
  setting("--token-principal-claim", "clients.token_principal_claim",
          "Numeric claim whose value plus 10^12 is the principal (default: a keyed hash of iss and sub)");
  setting("--tls-cert", "clients.certificate", "PEM certificate that enables TLS on all client ports");
  setting("--tls-key", "clients.certificate_key", "PEM private key of that certificate");
  command.flag("--allow-anonymous", &flags->allow_anonymous,
               "Admit clients without a credential, even on a non-loopback address or with --credentials or --jwks");
  command.flag("--allow-plaintext-tokens", &flags->allow_plaintext_tokens, "Accept remote clients' tokens without TLS");
  setting("--log-level", "log.level", "Lowest level to log: debug, info (default), warning or error");
  setting("--log-format", "log.format", "Log format: text (default) or json");
  setting("--log-file", "log.file", "Log file, which SIGHUP reopens (default: stderr)");
  setting("--durability", "node.durability",
          "Journal durability required before replying: fsync (default), write or none");
  setting("--io", "node.io", "I/O backend: auto (default), uring or epoll");
  setting("--trust-build", "node.trusted_build",
          "ID of a new build that may serve although the previous build did not shut down cleanly");
  setting("--executors", "threads.executors", "Number of executors, which run actors; 0 chooses automatically");
  setting("--perimeters", "threads.perimeters", "Number of client I/O threads; 0 chooses automatically");
  setting("--threads", "threads.layout", "Where executors run: auto (default), shared or dedicated threads");
  setting("--spin-us", "threads.spin_us",
          "Microseconds an idle thread polls before sleeping; -1 chooses automatically");
}

}  // namespace lockstep
