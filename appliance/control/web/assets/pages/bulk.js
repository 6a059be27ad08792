// Actions on several selected rows.
import { change, imagePath, Refusal, seg, snapshotPath } from '../api.js';
import { ask, button, h, plural, problem } from '../ui.js';
import { fullNameOf } from './snapshot-actions.js';

/** @typedef {{name: string, run: (values: any) => Promise<unknown>}} Step */

/**
 * askForEach confirms steps and runs them one by one. A refusal does not stop the other steps, and sending the form
 * again repeats only the steps that have not succeeded.
 * @param {Omit<Parameters<typeof ask>[0], 'act'>} form
 * @param {Step[]} steps
 */
function askForEach(form, steps) {
  const left = new Set(steps);
  ask({
    ...form,
    about: [form.about, h('span', { class: 'bulk-names' }, steps.map((s) => s.name).join('\n'))],
    act: async (values, { signal, progress }) => {
      const detail = [];
      for (const step of left) {
        signal.throwIfAborted();
        progress(step.name, steps.length - left.size, steps.length);
        try {
          await step.run(values);
          left.delete(step);
        } catch (e) {
          if (!(e instanceof Refusal) || e.status === 401) throw e;
          detail.push(problem({ message: `for ${step.name}: ${e.message}` }));
        }
      }
      if (left.size) throw Object.assign(new Error(`${left.size} of ${steps.length} failed`), { detail });
      return `${form.title}: done`;
    },
  });
}

/** @param {string[]} names */
function snapshotImages(names) {
  const byVolume = [...Map.groupBy(names, (name) => name.split('/')[0])];
  askForEach(
    {
      title: `Snapshot of ${plural(names.length, 'image')}`,
      verb: 'Take snapshot',
      about: 'The images of each volume are captured at the same instant.',
      fields: [{ name: 'name', label: 'Name', hint: 'Default: the current time' }],
    },
    byVolume.map(([volume, images]) => ({
      name: `${plural(images.length, 'image')} on ${volume}`,
      run: ({ name }) => change('POST', '/snapshots', { images, name }),
    })),
  );
}

/** @param {string[]} names */
function deleteImages(names) {
  askForEach(
    {
      title: `Delete ${plural(names.length, 'image')}`,
      verb: 'Delete',
      danger: true,
      about: 'This cannot be undone. Mapped images are skipped. Snapshots are kept.',
      fields: [{ name: 'force', type: 'check', label: 'Also delete images that contain data' }],
    },
    names.map((name) => ({ name, run: ({ force }) => change('DELETE', `${imagePath(name)}?force=${force}`) })),
  );
}

/** @param {string[]} names */
export const imageActions = (names) => [
  button('Snapshot selected …', () => snapshotImages(names), { key: 'snapshot selected' }),
  button('Delete selected …', () => deleteImages(names), { kind: 'danger', key: 'delete selected' }),
];

/** @param {Schema<'Snapshot'>[]} snapshots */
export function snapshotActions(snapshots) {
  const remove = () =>
    askForEach(
      {
        title: `Delete ${plural(snapshots.length, 'snapshot')}`,
        verb: 'Delete',
        danger: true,
        about: 'This cannot be undone.',
        fields: [{ name: 'force', type: 'check', label: 'Also delete snapshots whose data exists nowhere else' }],
      },
      snapshots.map((s) => ({
        name: fullNameOf(s),
        run: ({ force }) => change('DELETE', `${snapshotPath(s.volume, s.name)}?path=${seg(s.path)}&force=${force}`),
      })),
    );
  return button('Delete selected …', remove, { kind: 'danger', key: 'delete selected' });
}
