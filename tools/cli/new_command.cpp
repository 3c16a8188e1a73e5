// SPDX-License-Identifier: Apache-2.0
#include "tools/cli/commands.hpp"

#include <dlfcn.h>
#include <fmt/format.h>
#include <sys/stat.h>

#include <algorithm>
#include <filesystem>
#include <memory>
#include <nlohmann/json.hpp>

#include "base/error.hpp"
#include "base/text.hpp"
#include "base/text_file.hpp"
#include "tools/cli/output.hpp"
#include "tools/new/template_files.hpp"

namespace lockstep {
namespace {

struct NewOptions {
  std::string path;
  std::string build = "meson";
  bool json = false;
};

struct BuildSystem {
  std::string_view file;
  std::string_view configure;
  std::string_view test;
  std::string_view compile;
  std::string_view prefix_option;  ///< Option of the `configure` command that gives the location of the SDK.
  std::string_view prefix_suffix;
};

constexpr BuildSystem meson_system{
    "meson.build",        "meson setup build", "meson test -C build --print-errorlogs", "meson compile -C build",
    "--pkg-config-path ", "/lib/pkgconfig"};
constexpr BuildSystem cmake_system{"CMakeLists.txt",
                                   "cmake -B build",
                                   "cmake --build build --target tests && ctest --test-dir build --output-on-failure",
                                   "cmake --build build",
                                   "-DCMAKE_PREFIX_PATH=",
                                   ""};

constexpr std::string_view cpp_keywords =
    " alignas alignof and and_eq asm auto bitand bitor bool break case catch char class co_await co_return co_yield "
    "compl concept const const_cast consteval constexpr constinit continue decltype default delete do double "
    "dynamic_cast else enum explicit export extern false float for friend goto if import inline int long module "
    "mutable namespace new noexcept not not_eq nullptr operator or or_eq private protected public register "
    "reinterpret_cast requires return short signed sizeof static static_assert static_cast struct switch synchronized "
    "template this thread_local throw true try typedef typeid typename typeof union unsigned using virtual void "
    "volatile while xor xor_eq ";
/// Names that a project cannot have: namespaces, types and macros from the headers that it includes, and target names
/// that Meson and CMake reserve.
constexpr std::string_view taken_names =
    " assert errno flatbuffers fmt linux lockstep main std timespec timeval tm uint ulong unix ushort "
    "all benchmark clean coverage dist distcheck help install package phony reconfigure test tests uninstall ";

std::string replace_text(std::string text, std::string_view from, std::string_view to) {
  for (std::size_t at = 0; (at = text.find(from, at)) != std::string::npos; at += to.size())
    text.replace(at, from.size(), to);
  return text;
}

/// Validates a project name, and returns the C++ namespace derived from it.
Result<std::string> check_project_name(const std::string& name) {
  const std::string identifier = replace_text(name, "-", "_");
  const auto reject = [&](std::string_view reason) {
    return fail(ErrorCode::usage, fmt::format("invalid project name '{}': {}", name, reason));
  };
  if (name.empty() || name.size() > 64 || name.front() < 'a' || name.front() > 'z' || identifier.ends_with('_') ||
      identifier.contains("__") || identifier.find_first_not_of("abcdefghijklmnopqrstuvwxyz0123456789_") != name.npos)
    return reject("use up to 64 lower-case letters and digits, with single - or _ between them; start with a letter");
  const std::string word = " " + identifier + " ", advice = fmt::format("; choose another, such as {}-app", name);
  if (cpp_keywords.contains(word)) return reject("it is a C++ keyword, so it cannot name a namespace" + advice);
  // A namespace cannot have the name of a global function, such as time().
  if (taken_names.contains(word) || identifier.ends_with("_t") || ::dlsym(RTLD_DEFAULT, identifier.c_str()) != nullptr)
    return reject("a library or a build system uses that name" + advice);
  return identifier;
}

/// Returns the prefix under which this tool is installed with the SDK, or "" if there is no SDK beside it.
std::string sdk_prefix() {
  std::error_code ignored;
  const std::string prefix = std::filesystem::read_symlink("/proc/self/exe", ignored).parent_path().parent_path();
  return std::filesystem::exists(prefix + "/include/lockstep/actor.hpp", ignored) ? prefix : "";
}

Result<void> write_project(const std::string& path, const std::string& name, const std::string& identifier,
                           const BuildSystem& system) {
  const std::pair<std::string_view, std::string> replacements[] = {
      {"project_name", identifier},
      {"project-name", name},
      {"@CONFIGURE@", std::string(system.configure)},
      {"@TEST@", std::string(system.test)},
      {"@COMPILE@", std::string(system.compile)},
      {"@PREFIX_OPTION@", fmt::format("{}PREFIX{}", system.prefix_option, system.prefix_suffix)}};
  for (const auto& entry : template_files) {
    const std::string file = entry[0];
    if (file != system.file && (file == meson_system.file || file == cmake_system.file)) continue;
    std::string text = entry[1];
    for (const auto& [from, to] : replacements) text = replace_text(text, from, to);
    // write_text_file() reports a directory that could not be created.
    if (file.contains('/')) ::mkdir((path + "/" + file.substr(0, file.find('/'))).c_str(), 0777);
    LOCKSTEP_TRY(write_text_file(path + "/" + file, text, file.ends_with(".sh") ? 0777 : 0666));
  }
  return {};
}

Result<void> create_project(const NewOptions& options) {
  const std::string path = options.path.substr(0, options.path.find_last_not_of('/') + 1);
  const std::string name = std::filesystem::path(path).filename();
  const std::string identifier = LOCKSTEP_TRY(check_project_name(name));
  const BuildSystem& system = options.build == "cmake" ? cmake_system : meson_system;
  if (::mkdir(path.c_str(), 0777) != 0) {
    if (errno != EEXIST) return system_failure("create", path, errno);
    return fail(ErrorCode::usage, fmt::format("{} already exists; choose another name, or remove it", path));
  }
  if (const auto written = write_project(path, name, identifier, system); !written) {
    std::error_code ignored;
    std::filesystem::remove_all(path, ignored);
    return written;
  }

  const std::string prefix = sdk_prefix();
  std::string configure(system.configure);
  if (!prefix.empty() && prefix != "/usr" && prefix != "/usr/local")
    configure += fmt::format(" {}{}", system.prefix_option, shell_word(prefix + std::string(system.prefix_suffix)));
  const std::vector<std::string> next{"cd " + shell_word(path), configure, std::string(system.test),
                                      std::string(system.compile), fmt::format("build/{} dev", name)};
  if (options.json)
    print_json_line({{"schema", "lockstep.new/1"}, {"path", path}, {"namespace", identifier}, {"next", next}});
  else
    fmt::print("created {}; to build, test and run it:\n  {}\n", path, join(next, "\n  "));
  if (prefix.empty())
    fmt::print(stderr, "note: the SDK is not installed beside this tool; run ./dev install in lockstep's sources\n");
  return {};
}

}  // namespace

void add_new(cli::Command parent) {
  auto options = std::make_shared<NewOptions>();
  cli::Command command = parent.add("new", "Create a project with an actor and its tests",
                                    [options] { return conclude(create_project(*options)); });
  command.text("NAME", &options->path, "Directory to create; its base name also names the program and its namespace")
      .required();
  command.choice("--build", &options->build, "Build system (default: meson)", {"meson", "cmake"});
  command.json_flag(&options->json);
}

}  // namespace lockstep
