# SPDX-License-Identifier: Apache-2.0
# The SDK compiles actor code with these options, and with no option that determinism or a trap's source line does not need.
#
# The first ones make a null dereference trap at every optimisation level. clang checks each pointer. With g++, such
# checks cost a third more instructions, so it keeps every load in its place instead. Both check each divisor, and each
# conversion of a float to an integer. clang must call the SDK's fmin() and fmax(), because its inline versions return
# either zero. With tail merging or cross-jumping, g++ would give all equal traps of a function one source line.
arithmetic_checks = 'integer-divide-by-zero,float-cast-overflow'
determinism_args = {
  'clang': ['-fsanitize=null,' + arithmetic_checks, '-fsanitize-trap=null,' + arithmetic_checks,
    '-fno-builtin-fmin', '-fno-builtin-fminf', '-fno-builtin-fmax', '-fno-builtin-fmaxf',
    '-D__builtin_fminf=fminf', '-D__builtin_fmaxf=fmaxf'],
  'gcc': ['-fno-delete-null-pointer-checks', '-fnon-call-exceptions', '-fno-delete-dead-exceptions', '-fno-tree-sink',
    '-fno-tree-tail-merge', '-fno-crossjumping',
    '-fsanitize=' + arithmetic_checks, '-fno-sanitize-recover=' + arithmetic_checks,
    '-DLOCKSTEP_INLINES_FLATBUFFERS'],  # See lockstep/detail/flatbuffers.hpp.
}
sdk_args = get_option('b_sanitize') == 'none' ? determinism_args[cpp.get_id()] : []

# The actors of this repository also have assertions and debug information. If two handlers shared their code, the
# debugger would name the wrong one.
own_actor_args = sdk_args + ['-g', '-UNDEBUG'] + cpp.get_supported_arguments('-fno-ipa-icf')
actor_code_dep = declare_dependency(compile_args: own_actor_args)

# Cold code omits the passes of g++ that take the most time for the least gain. Only tool code omits branch prediction
# and jump threading, because -Wmaybe-uninitialized gives false reports without them at -O1.
cold_args = []
tool_args = []
if cpp.get_id() == 'gcc'
  cold_args = ['-fno-tree-pta', '-fno-ipa-modref', '-fno-ipa-reference', '-fno-dse', '-fno-forward-propagate', '-fira-region=one']
  tool_args = cold_args + ['-fno-guess-branch-probability', '-fno-thread-jumps']
endif

# Precompiled headers that all targets share. Meson's cpp_pch compiles a header once per target, so one empty library
# compiles it and the other targets include the result. A target that uses NAME_dep must have the options of NAME, or
# g++ rejects the header. Actor code at another optimisation level therefore uses actor_code_dep.
headers = {'pch': [], 'actor_pch': [], 'cold_pch': cold_code, 'tool_pch': tool_code}
# A program binds all symbols when it starts, so hot code can call the C library without the jump through the PLT.
header_args = {'pch': ['-fno-plt'], 'actor_pch': own_actor_args, 'cold_pch': cold_args, 'tool_pch': tool_args}
if get_option('precompiled') and (get_option('b_staticpic') or not get_option('b_pch'))
  error('-Dprecompiled=true needs -Db_staticpic=false and -Db_pch=true')
endif
foreach name, options : headers
  args = header_args[name]
  ready = []
  if get_option('precompiled')
    header = name + '.hpp'
    library = static_library(name, 'empty.cpp', cpp_pch: 'include' / header, cpp_args: args, override_options: options,
      include_directories: '../../actors', dependencies: [root_dep, control_messages_dep, fmt_dep, json_dep, thread_dep],
      build_by_default: false)
    ready = custom_target(output: name + '_ready.h', depends: library, command: ['touch', '@OUTPUT@'])
    args += ['-include', 'base/pch/lib@0@.a.p/@1@'.format(name, header)]
    # g++ leaves the contents of a precompiled header out of an object's dependencies. The object therefore also
    # includes `ready`, which changes with that header.
    args += ['-include', 'base/pch/@0@_ready.h'.format(name)]
  endif
  set_variable(name + '_dep', declare_dependency(sources: ready, compile_args: args))
endforeach
