// SPDX-License-Identifier: Apache-2.0
#include <fmt/format.h>
#include <sys/stat.h>

#include <algorithm>
#include <cerrno>
#include <cstdint>
#include <cstdio>
#include <exception>
#include <lockstep/run.hpp>
#include <new>
#include <nlohmann/json.hpp>
#include <string>
#include <string_view>
#include <system_error>
#include <utility>
#include <vector>

#include "base/child_process.hpp"
#include "base/state_digest.hpp"
#include "cluster/transport/build_id.hpp"
#include "cluster/transport/peer_frames.hpp"
#include "journal/format/format.hpp"
#include "journal/format/snapshot_format.hpp"
#include "lockstep/application.hpp"
#include "lockstep/manifest.hpp"
#include "lockstep/run.hpp"
#include "lockstep/version.hpp"
#include "lockstep/wire.hpp"
#include "runtime/executor/handlers/handler_environment.hpp"
#include "server/admin/admin_client.hpp"
#include "server/host/memory_monitor.hpp"
#include "server/host/resources.hpp"
#include "tools/cli/commands.hpp"
#include "tools/cli/help.hpp"
#include "tools/cli/old_names.hpp"
#include "tools/cli/output.hpp"
#include "tools/cli/parser.hpp"
#include "tools/console/command_process.hpp"

namespace lockstep {
namespace {

// The output of `--version`: the versions that decide which data directories, clients and peers a program accepts.

static_assert(version_string == LOCKSTEP_VERSION, "lockstep/version.hpp and meson.build must have the same version");

/// Prints version and build details to stdout. `application` is null for the standalone tool.
void print_version_report(const Application* application, const Program& program, bool as_json) {
  nlohmann::json page{{"schema", "lockstep.version/1"}, {"version", version_string}};
  std::string text = fmt::format("lockstep {}\n", version_string);
  const auto add = [&](std::string name, const auto& value) {
    text += fmt::format("{:<21}{}\n", name + ":", value);
    std::ranges::replace(name, ' ', '_');
    page[std::move(name)] = value;
  };
  if (application != nullptr) add("application release", program.release);
  add("build", cluster::own_build().text());
  add("execution version", execution_version);
  add("state hash version", state_hash_version);
  add("journal format", journal_version);
  add("snapshot format", snapshot_version);
  add("native protocol", wire::protocol_version);
  add("peer protocol", cluster::peer_version);
  if (as_json) return print_json_line(page);
  fmt::print("{}", text);
}

constexpr const char* exit_codes =
    "Exit status: 0 success; 1 states differ; 2 usage error; 3 corrupt data; 4 incompatible build or cluster;\n5 "
    "incomplete comparison or operation; 7 system error.";

void add_commands(cli::Command root, const Application* application, const Program& program) {
  const cli::Command develop = root.section("Develop an application");
  application == nullptr ? add_new(develop) : add_dev(develop, *application, program);
  add_manifest(develop, application);

  if (application != nullptr) {
    const cli::Command client = root.section("Send requests");
    add_message_commands(client, *application);
    add_subscribe(client, *application);
    if (program.load != nullptr) add_bench(client, program);
  }

  const cli::Command operate = root.section("Operate nodes");
  if (application != nullptr) add_serve(operate, *application, program);
  add_cluster(operate);
  add_recover(operate, application);
  add_upgrade(operate, application);
  add_backup(operate);
  add_restore(operate, application);
  add_credentials(operate);
  add_doctor(operate);

  const cli::Command debug = root.section("Inspect and debug");
  add_info(debug, application);
  add_verify(debug, application);
  add_ui(debug, application);
  add_journal(debug, application);
  add_state(debug, application);
  add_replay(debug, application);
  if (application == nullptr) return;
  add_paused_replay(root.hidden(), *application);
  for (const ProgramCommand& own : program.commands)
    root.section("Commands of this application").add(own.name, own.description);
}

/// Returns the first word of a command line. The two commands of `dev` that start no node go by their own names.
std::string command_name(const std::vector<std::string>& arguments) {
  if (arguments.empty()) return "";
  const bool is_check = arguments.size() > 1 && (arguments[1] == "explore" || arguments[1] == "lint");
  return arguments[0] == "dev" && is_check ? "dev " + arguments[1] : arguments[0];
}

bool needs_actor_code(std::string_view command) {
  constexpr std::string_view commands[] = {"dev",  "dev explore", "dev lint",  "serve",
                                           "send", "query",       "subscribe", "bench"};
  return std::ranges::count(commands, command) != 0;
}

/// Any other command, and each process that it starts, creates files that only their owner can read. A copy or an
/// export of application data is thus never more readable than the data directory.
bool keeps_umask(std::string_view command) {
  constexpr std::string_view commands[] = {"serve", "dev", "new", "manifest", "credentials", "bench"};
  return std::ranges::count(commands, command) != 0;
}

/// Returns the arguments without the program's name, and with current names. Tells the user of each old one.
std::vector<std::string> current_arguments(int argc, char** argv) {
  Renamed line = replace_old_names({argv + std::min(argc, 1), argv + argc});
  const bool is_child = std::ranges::count(line.arguments, "--part") != 0;  // See HistoryFlags.
  if (is_child) return std::move(line.arguments);

  for (const std::string& note : line.notes) std::fputs(fmt::format("note: {}\n", note).c_str(), stderr);
  return std::move(line.arguments);
}

Result<ExitCode> run_built_in(const Application* application, const Program& program,
                              std::vector<std::string> arguments) {
  const std::string command = command_name(arguments);
  if (command != "serve" && command != "dev") yield_memory_to_nodes();
  if (application == nullptr && needs_actor_code(command)) return fail_without_actor_code(command);
  LOCKSTEP_TRY(check_timeout_variable());
  if (!keeps_umask(command)) ::umask(077);
  HandlerEnvironment::prepare_process();

  cli::Parser parser(application != nullptr ? "A lockstep node and its tools"
                                            : "Administration tools for lockstep nodes and data directories");
  cli::Command root = parser.root();
  root.set_version("lockstep " LOCKSTEP_VERSION);
  root.set_footer(exit_codes);
  add_commands(root, application, program);
  complete_help(parser);

  arguments.insert(arguments.begin(), program_invocation_name);
  return parser.run(static_cast<int>(arguments.size()), argv_of(arguments).data());
}

int parse_and_run(const Application* application, const Program& program, int argc, char** argv) {
  if (argc > 1 && std::string_view(argv[1]) == "--version") {
    print_version_report(application, program, argc > 2 && std::string_view(argv[2]) == "--json");
    return 0;
  }

  // Commands that the application defines parse their own arguments, including --help. They are added to the parser
  // only so that the help text lists them.
  for (const ProgramCommand& own : program.commands) {
    if (argc < 2 || std::string_view(argv[1]) != own.name) continue;
    yield_memory_to_nodes();
    return own.run(argc - 1, argv + 1);
  }
  return static_cast<int>(conclude(run_built_in(application, program, current_arguments(argc, argv))));
}

}  // namespace

std::unexpected<Error> fail_without_actor_code(std::string_view command) {
  return fail(ErrorCode::usage,
              fmt::format("'{}' needs actor code; run it with your application's executable", command));
}

void add_admin_options(cli::Command command) {
  command.text("--token-file", &admin_credentials().token_file,
               "File with an operator's token; not needed on the node's host");
  command.text("--tls-ca", &admin_credentials().ca_file, "CA certificates for https:// admin addresses");
}

void add_admin_list(cli::Command command, std::vector<std::string>* admins, const char* help) {
  command.list("--admin", admins, help).comma_separated().check([](const std::string& text) {
    const auto address = parse_admin_address(text);
    return address ? std::string() : address.error().message;
  });
}

int run_command_line(const Application* application, const Program& program, int argc, char** argv) {
  hold_standard_descriptors();
  console::prepare_command_process();
  int code = 0;
  try {
    code = run_within_rlimits([&] { return parse_and_run(application, program, argc, argv); });
  } catch (const std::bad_alloc&) {
    return static_cast<int>(report({ErrorCode::io, "out of memory; free memory, or raise ulimit -v and ulimit -d"}));
  } catch (const std::system_error& error) {
    const bool stdout_failed = std::ferror(stdout) != 0;
    const bool lacks_threads = error.code() == std::errc::resource_unavailable_try_again;
    const Error fatal{ErrorCode::io, lacks_threads
                                         ? "cannot start a thread; raise ulimit -u, -v or -d, or the cgroup's pids.max"
                                         : fmt::format("fatal error: {}", error.what())};
    return static_cast<int>(report(stdout_failed ? stdout_error(error.code().value()) : fatal));
  } catch (const std::exception& error) {
    return static_cast<int>(report({ErrorCode::io, fmt::format("fatal error: {}", error.what())}));
  }
  const bool already_reported = code == static_cast<int>(ExitCode::system_error);
  if (const auto flushed = flush_stdout(); !flushed && !already_reported)
    return static_cast<int>(report(flushed.error()));
  return code;
}

int run_program(const Application& application, const Program& program, int argc, char** argv) {
  const Application released = application.as_release(program.release, program.retired_actors);
  return run_command_line(&released, program, argc, argv);
}

}  // namespace lockstep
