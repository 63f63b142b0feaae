services:
  proxy:
    image: nginx
    restart: unless-stopped
    ports:
      - "8008:80"
    volumes:
      - ./nginx.conf:/etc/nginx/conf.d/default.conf:ro
  app:
    image: python:3
    restart: unless-stopped
    working_dir: /app
    command: sh -c "exec gunicorn --bind=:5000 --timeout=120 app:app"
    environment:
      DATABASE: /data/notes.db
      TZ: ${TZ:-UTC}
    volumes:
      - ./app.py:/app/app.py:ro
      - notes:/data
  worker:
    image: debian
    command: sh -c "trap exit TERM; sleep infinity & wait"

volumes:
  notes:
